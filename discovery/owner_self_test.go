package discovery

import (
	"net/netip"
	"testing"
	"time"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// Remembered endpoints are valid until gossip has had time to confirm them.
func TestRememberedOwner(t *testing.T) {
	before, owner, mallory, _ := established(t)
	records, ids := before.saved(), before.savedIdentities()
	before.announce("ep", mallory.claim("ep", ownedIP))
	if before.rename("ffffffffffff"); before.unconfirmed() != 1 {
		t.Error("endpoint learned under the node's former name counts as confirmed")
	}
	if len(records) != 1 || len(ids) != 3 {
		t.Fatalf("saved %d endpoints and %d identities, want 1 and 3", len(records), len(ids))
	}
	restart := func() *view {
		v := newView(t)
		v.rememberIdentities(ids)
		for id, r := range records {
			v.remember(id, r.Peer, r.Endpoint)
		}
		v.wantOwner("remembered", owner, "ep")
		if snap, _ := v.snapshot(1); len(snap.Identities) != 3 || v.unconfirmed() != 1 {
			t.Errorf("identities %v, %d unconfirmed", snap.Identities, v.unconfirmed())
		}
		v.join(mallory)
		v.handshake(mallory)
		v.announce("a", mallory.claim("a", ownedIP))
		v.announce("ep", mallory.claim("ep", ownedIP))
		v.wantOwner("mallory comes first", owner, "ep")
		return v
	}
	v := restart()
	v.join(owner)
	v.handshake(owner)
	v.announce("ep", records["ep"].Peer)
	v.forgetUnconfirmed()
	v.now = v.now.Add(time.Hour)
	v.wantOwner("confirmed", owner, "ep")

	v = restart()
	if !v.forgetUnconfirmed() {
		t.Error("forgetUnconfirmed removed nothing")
	}
	v.wantOwner("not confirmed", mallory, "a")
	if snap, _ := v.snapshot(1); len(snap.Identities) != 1 {
		t.Errorf("identities %v", snap.Identities)
	}

	v = restart()
	v.announce("ep", nil)
	if !v.learnDeleted("ep", owner.claim("ep", ownedIP, released)) {
		t.Error("a release during this node's absence was ignored")
	}
	v.wantOwner("released meanwhile", mallory, "a")
}

// A local endpoint has priority over all claims. It is signed when the node has an
// identity, and again only if it changes.
func TestOwnEndpoints(t *testing.T) {
	v, _, mallory, _ := established(t)
	local := directory.Endpoint{ID: "own", Name: "own", Addr: netip.MustParseAddr("10.10.0.20")}
	if err := v.add(local); err != nil {
		t.Fatal(err)
	}
	if e := v.entries["own"]; e.location != nil || e.naming != nil || v.identityEntry() != nil {
		t.Error("an endpoint was announced without a signature")
	}
	me := newTestSwarm(t).member("self", v.self.name, ownVTEP.String())
	v.self.trust.own, v.self.trust.sign = me.identity(), me.id.SignEndpoint
	if err := v.resign(); err != nil {
		t.Fatal(err)
	}
	seen := func() *view { // the view of another node
		o := newView(t)
		o.self.vtep, o.self.trust.own.NodeID = netip.MustParseAddr("192.0.2.99"), "another"
		learn(t, o.network, identityTable, v.self.name, v.identityEntry())
		return o
	}
	e := v.entries["own"]
	o := seen()
	o.announce("own", e.location)
	if snap, _ := o.snapshot(1); snap.Endpoints.At(local.Addr) == nil || snap.Endpoints.At(local.Addr).Owner != "self" {
		t.Errorf("another node has endpoints %v", snap.Endpoints)
	}
	o.announce("own", e.released)
	if snap, _ := o.snapshot(1); snap.Endpoints.Len() != 0 {
		t.Error("released endpoint still exists")
	}

	local.Disabled = true
	if err := v.add(local); err != nil {
		t.Fatal(err)
	}
	if again := v.entries["own"]; string(again.location) != string(e.location) || string(again.naming) == string(e.naming) {
		t.Error("the address was signed again without a change, or the name was not announced again")
	}
	v.remove("own")
	if err := v.add(local); err != nil {
		t.Fatal(err)
	}
	o.announce("own", v.entries["own"].location)
	if snap, _ := o.snapshot(1); snap.Endpoints.Len() != 1 {
		t.Error("endpoint was not accepted after its release")
	}

	// A repeated old claim of this node's own is contradicted; those of others are
	// not.
	v.remove("own")
	v.announce("own", e.location)
	v.announce("forged", mallory.claim("forged", ownedIP, func(c *crypto.EndpointClaim) { c.Owner = "self" }))
	if len(v.replayed) != 1 || v.replayed["own"] == nil {
		t.Errorf("claims to contradict: %v, want only the own one", v.replayed)
	}
	v.announce("ep", mallory.claim("ep", "10.10.0.20"))
	if err := v.add(local); err != nil {
		t.Fatal(err)
	}
	if snap, _ := v.snapshot(1); snap.Endpoints.At(local.Addr).Owner != "self" {
		t.Error("another node's claim replaced the local endpoint")
	}
}

// A restarted node has a new key before it has signed its claims again.
func TestClaimsOfRestartedNode(t *testing.T) {
	for _, end := range []string{"signed again", "timeout", "removed"} {
		v, owner, _, _ := established(t)
		restarted := newTestSwarm(t).member("owner", "eeeeeeeeeeee", "192.0.2.11")
		v.join(restarted)
		v.handshake(restarted)
		v.wantOwner("with the new key", owner, "ep")
		var want *member
		switch end {
		case "signed again":
			v.announce("ep", restarted.claim("ep", ownedIP))
			v.now, want = v.now.Add(resignTimeout), restarted
		case "timeout":
			if v.now = v.now.Add(resignTimeout); !v.needsSnapshot() {
				t.Error("the timeout causes no snapshot")
			}
		case "removed":
			delete(v.proven, owner.node)
			delete(v.alive, owner.node)
		}
		v.wantOwner(end, want, "ep")
	}
}
