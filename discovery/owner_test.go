package discovery

import (
	"fmt"
	"maps"
	"net/netip"
	"testing"
	"time"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/internal/model/directory"
)

const ownedIP = "10.10.0.9" // innerIP

// A view is one node's knowledge of an encrypted network: the entries in gossip,
// the nodes that it has completed a handshake with, and those in session.
type view struct {
	*network
	t      *testing.T
	now    time.Time
	proven map[string]*member // by node ID
	alive  map[string]bool
}

// viewSessions are the sessions of a view.
type viewSessions struct{ v *view }

func (s viewSessions) Alive(id string) bool { return s.v.alive[id] }
func (viewSessions) IsManager(string) bool  { return false }

func (s viewSessions) Verified(id string) (static, record [32]byte, ok bool) {
	m := s.v.proven[id]
	if m == nil {
		return static, record, false
	}
	return m.identity().Static, m.identity().Record, true
}

func newView(t *testing.T) *view {
	t.Helper()
	v := &view{t: t, now: time.Now(), proven: make(map[string]*member), alive: make(map[string]bool)}
	n, err := newNetwork(sealedNet(0), self{name: "aaaaaaaaaaaa", vtep: ownVTEP, trust: &trust{
		own:      directory.Identity{NodeID: "self"},
		now:      func() time.Time { return v.now },
		sessions: viewSessions{v}, removed: func(string) bool { return false },
	}})
	if err != nil {
		t.Fatal(err)
	}
	v.network = n
	return v
}

// join adds members to the network in gossip.
func (v *view) join(members ...*member) {
	v.t.Helper()
	on := maps.Clone(v.members)
	if on == nil {
		on = make(map[netip.Addr]string)
	}
	for _, m := range members {
		learn(v.t, v.network, identityTable, m.name, m.entry(v.cfg.ID))
		on[m.vtep] = m.name
	}
	v.setMembers(on)
}

// leave removes members from the network in gossip, as after a genuine or a forged
// message.
func (v *view) leave(members ...*member) {
	v.t.Helper()
	on := maps.Clone(v.members)
	for _, m := range members {
		learn(v.t, v.network, identityTable, m.name, nil)
		delete(on, m.vtep)
	}
	v.setMembers(on)
}

// handshake completes handshakes with members.
func (v *view) handshake(members ...*member) {
	for _, m := range members {
		v.proven[m.node], v.alive[m.node] = m, true
	}
}

func (v *view) announce(endpointID string, record []byte) {
	v.t.Helper()
	learn(v.t, v.network, peerTable, endpointID, record)
}

// wantOwner checks the owner of ownedIP in the next snapshot. nil means that there
// is no endpoint.
func (v *view) wantOwner(what string, owner *member, id string) {
	v.t.Helper()
	snap, _ := v.snapshot(1)
	ep := snap.Endpoints.At(netip.MustParseAddr(ownedIP))
	switch {
	case owner == nil && ep != nil:
		v.t.Errorf("%s: endpoint %s of %s, want none", what, ep.ID, ep.Owner)
	case owner == nil:
	case ep == nil:
		v.t.Errorf("%s: no endpoint, want %s of %s", what, id, owner.node)
	case ep.ID != id || ep.Owner != owner.node || ep.VTEP != owner.vtep:
		v.t.Errorf("%s: endpoint %s of %s at %s, want %s of %s at %s", what, ep.ID, ep.Owner, ep.VTEP, id, owner.node, owner.vtep)
	}
}

// trio returns the owner of an endpoint, a member that tries to take it over, and a
// third one.
func trio(t *testing.T) (owner, mallory, other *member) {
	t.Helper()
	s := newTestSwarm(t)
	return s.member("owner", "bbbbbbbbbbbb", "192.0.2.11"), s.member("mallory", "cccccccccccc", "192.0.2.12"),
		s.member("other", "dddddddddddd", "192.0.2.13")
}

// established returns a view in which all three have completed handshakes and the
// owner has its endpoint.
func established(t *testing.T) (v *view, owner, mallory, other *member) {
	t.Helper()
	owner, mallory, other = trio(t)
	v = newView(t)
	v.join(owner, mallory, other)
	v.handshake(owner, mallory, other)
	v.announce("ep", owner.claim("ep", ownedIP))
	v.wantOwner("the first claim", owner, "ep")
	v.now = v.now.Add(time.Hour)
	return v, owner, mallory, other
}

// Another member overwrites the entry of an endpoint.
func TestOverwriteEntry(t *testing.T) {
	v, owner, mallory, _ := established(t)
	for what, forged := range map[string][]byte{
		"by a claim of its own":         mallory.claim("ep", ownedIP),
		"by one elsewhere":              mallory.claim("ep", "10.10.0.10"),
		"in the owner's name":           mallory.claim("ep", ownedIP, func(c *crypto.EndpointClaim) { c.Owner = owner.node }),
		"by a release in its name":      mallory.claim("ep", ownedIP, released, func(c *crypto.EndpointClaim) { c.Owner = owner.node }),
		"by a release of its own":       mallory.claim("ep", ownedIP, released),
		"of an unknown owner":           mallory.claim("ep", ownedIP, func(c *crypto.EndpointClaim) { c.Owner = "ghost" }),
		"in the name of this node":      mallory.claim("ep", ownedIP, func(c *crypto.EndpointClaim) { c.Owner = "self" }),
		"signed for another network":    mallory.claim("ep", ownedIP, func(c *crypto.EndpointClaim) { c.NetworkID = "net" }),
		"by the owner's other endpoint": owner.claim("other", ownedIP),
		"without a signature":           peerRecord(t, ownedIP+"/16", "02:42:0a:0a:00:09", "192.0.2.12"),
		"by one at this node":           mallory.claim("ep", ownedIP, func(c *crypto.EndpointClaim) { c.VTEP = ownVTEP.String() }),
	} {
		v.announce("ep", forged)
		v.wantOwner(what, owner, "ep")
		if v.unsigned+v.waiting > 1 {
			t.Errorf("%s: %d records without a signature, %d waiting, want one at most", what, v.unsigned, v.waiting)
		}
	}
	if _, err := v.learn(peerTable, "ep", []byte("\xff")); err == nil {
		t.Error("invalid record was accepted")
	}
	v.wantOwner("by garbage", owner, "ep")

	// When the owner's session ends, its endpoint is removed.
	v.announce("ep", mallory.claim("ep", ownedIP))
	v.leave(owner)
	v.wantOwner("the owner in session alone", owner, "ep")
	delete(v.alive, owner.node)
	v.wantOwner("the owner gone", mallory, "ep")

	v, owner, _, _ = established(t)
	v.leave(owner)
	v.announce("ep", nil)
	v.wantOwner("the owner in session alone, without a record", owner, "ep")
	delete(v.alive, owner.node)
	v.wantOwner("the owner gone without a record", nil, "")
}

// Another member claims the address with an endpoint ID of its own.
func TestClaimAddress(t *testing.T) {
	v, owner, mallory, other := established(t)
	v.announce("a", mallory.claim("a", ownedIP)) // a smaller ID than the owner's
	v.wantOwner("claimed by another", owner, "ep")
	if _, conflicts := v.snapshot(1); conflicts != 1 || v.unsigned != 0 {
		t.Errorf("%d conflicts, %d records without a signature, want 1 and 0", conflicts, v.unsigned)
	}
	v.announce("b", other.claim("b", ownedIP))
	v.leave(owner) // according to gossip
	v.announce("ep", nil)
	v.wantOwner("claimed, and the entry deleted", owner, "ep")
	if v.orphans != 1 {
		t.Errorf("%d claims without a record, want 1", v.orphans)
	}

	// Its session has ended, but it is in gossip again.
	v.join(owner)
	delete(v.alive, owner.node)
	v.wantOwner("the owner in gossip alone", owner, "ep")

	v.leave(owner)
	if !v.needsSnapshot() {
		t.Error("the end of the owner's session requires no new snapshot")
	}
	v.wantOwner("the owner gone", mallory, "a")
	v.join(owner)
	v.handshake(owner)
	v.announce("ep", owner.claim("ep", ownedIP))
	v.wantOwner("the owner back", mallory, "a")
}

func TestOnlyAManagerTakesOverAGuest(t *testing.T) {
	first, mallory, second := trio(t)
	v := newView(t)
	v.self.trust.sessions = withManagers{viewSessions{v}, func(id string) bool { return id != mallory.node }}
	v.join(first, mallory, second)
	v.handshake(first, mallory, second)
	announce := func(by *member, stable, previous string) string {
		v.now = v.now.Add(-time.Minute) // each clock is behind the last one
		id := directory.MovingID(stable, previous, v.now)
		v.announce(id, by.claim(id, ownedIP))
		return id
	}
	before := announce(first, "lease", "")
	v.wantOwner("at first", first, before)
	announce(mallory, "lease", directory.MovingID("lease", "", v.now.Add(time.Hour)))
	announce(second, "another", before)
	v.wantOwner("claimed by a worker, and for another guest", first, before)
	after := announce(second, "lease", before)
	v.wantOwner("after the move", second, after)
	v.wantOwner("and later", second, after)
}

// The owner releases its endpoint with an update, or in the value of the deleted
// entry. The next claim of the address is valid at once.
func TestRelease(t *testing.T) {
	for _, deleted := range []bool{false, true} {
		v, owner, mallory, other := established(t)
		v.announce("next", other.claim("next", ownedIP))
		v.wantOwner("not released yet", owner, "ep")
		old := owner.claim("ep", ownedIP, released)
		v.announce("ep", owner.claim("ep", ownedIP))
		release := owner.claim("ep", ownedIP, released)
		if deleted {
			v.announce("ep", nil)
			for what, value := range map[string][]byte{
				"the last location": owner.claim("ep", ownedIP), "an old release": old, "no record": []byte("\xff"),
				"one of another":  mallory.claim("ep", ownedIP, released),
				"one in its name": mallory.claim("ep", ownedIP, released, func(c *crypto.EndpointClaim) { c.Owner, c.Sequence = owner.node, 1000 }),
			} {
				if v.learnDeleted("ep", value) {
					t.Errorf("entry deleted with %s counts as released", what)
				}
			}
			if v.orphaned()["ep"] == nil || !v.learnDeleted("ep", release) || v.learnDeleted("ep", release) {
				t.Error("release in a deleted entry was ignored, or counted twice")
			}
		} else {
			v.announce("ep", release)
		}
		v.wantOwner("released", other, "next")
		if v.unsigned+v.orphans != 0 {
			t.Errorf("%d records without a signature, %d claims without a record, want none", v.unsigned, v.orphans)
		}
		v.announce("ep", nil)
		v.announce("next", other.claim("next", ownedIP, released))
		v.wantOwner("released again", nil, "")
	}
}

// Another member repeats old records of the owner.
func TestReplay(t *testing.T) {
	v, owner, _, _ := established(t)
	old := owner.claim("ep", "10.10.0.10")
	oldRelease := owner.claim("ep", ownedIP, released)
	v.announce("ep", owner.claim("ep", ownedIP))
	for what, record := range map[string][]byte{"an older location": old, "a release that was taken back": oldRelease} {
		v.announce("ep", record)
		v.wantOwner(what, owner, "ep")
		if snap, _ := v.snapshot(1); snap.Endpoints.Len() != 1 || v.unsigned != 1 {
			t.Errorf("%s: %d endpoints, %d records without a signature, want 1 each", what, snap.Endpoints.Len(), v.unsigned)
		}
	}
	v.announce("ep", owner.claim("ep", ownedIP, released))
	v.wantOwner("released", nil, "")
	v.announce("ep", nil)
	for _, record := range [][]byte{old, oldRelease, old} {
		v.announce("ep", record)
		if snap, _ := v.snapshot(1); snap.Endpoints.Len() != 0 {
			t.Errorf("old record was accepted after the release: %v", snap.Endpoints)
		}
	}
	v.announce("ep", owner.claim("ep", ownedIP))
	v.wantOwner("a new one after the release", owner, "ep")

	// The owner's next run has other keys. Records signed with the old ones are
	// invalid. Only the claim that was in force holds for a moment.
	last, moved := owner.claim("ep", ownedIP), owner.claim("ep", "10.10.0.10")
	reborn := newTestSwarm(t).member(owner.node, "eeeeeeeeeeee", owner.vtep.String())
	v.leave(owner)
	v.join(reborn)
	v.handshake(reborn)
	v.announce("ep", moved)
	v.wantOwner("a record of the last run with another address", owner, "ep")
	v.now = v.now.Add(resignTimeout)
	v.announce("ep", last)
	v.wantOwner("a record of the last run", nil, "")
	v.announce("ep", reborn.claim("ep", ownedIP)) // its sequence number is smaller
	v.wantOwner("the owner's next run", reborn, "ep")
}

// Records without a signature, like those of Docker's nodes, are ignored.
func TestUnsigned(t *testing.T) {
	for _, nodeID := range []string{"self", ""} {
		v := newView(t)
		v.self.trust.own.NodeID = nodeID
		v.announce("ep", peerRecord(t, ownedIP+"/16", "02:42:0a:0a:00:09", "192.0.2.12"))
		v.wantOwner("unsigned", nil, "")
		if v.unsigned != 1 || len(v.replayed) != 0 {
			t.Errorf("%d unproven records, %d claims to contradict, want 1 and 0", v.unsigned, len(v.replayed))
		}
	}
}

func TestReleasesAreBounded(t *testing.T) {
	v, owner, _, _ := established(t)
	for i := range maxReleases {
		v.releases[fmt.Sprint("old", i)] = release{}
	}
	v.announce("ep", owner.claim("ep", ownedIP, released))
	if v.wantOwner("released", nil, ""); len(v.releases) != maxReleases {
		t.Errorf("%d releases are remembered, want the limit", len(v.releases))
	}
}

// A member claims another node's ID.
func TestForgedIdentity(t *testing.T) {
	owner, mallory, _ := trio(t)
	// Mallory's keys with the owner's ID, for records that mallory signs in its
	// name.
	posing := func(i *directory.Identity) { i.NodeID = owner.node }
	forged := func() []byte {
		return mallory.claim("ep", ownedIP, func(c *crypto.EndpointClaim) { c.Owner = owner.node })
	}
	t.Run("after the owner", func(t *testing.T) {
		v := newView(t)
		v.join(owner, mallory)
		v.announce("ep", owner.claim("ep", ownedIP))
		v.wantOwner("before", owner, "ep")
		for _, proven := range []bool{false, true} {
			if proven {
				v.handshake(owner)
			}
			learn(t, v.network, identityTable, mallory.name, mallory.entry(v.cfg.ID, posing))
			v.announce("ep", forged())
			v.wantOwner("claimed under a forged identity", owner, "ep")
			// Before a handshake proves one of the two, both are tried in turn: see
			// TestNamesake.
			if snap, _ := v.snapshot(1); proven && snap.Identities[owner.node].Static != owner.identity().Static {
				t.Error("handshakes use the forger's keys")
			}
		}
		// Also in place of the owner's own entry.
		learn(t, v.network, identityTable, owner.name, mallory.entry(v.cfg.ID, posing, func(i *directory.Identity) { i.Name = owner.name }))
		v.wantOwner("its entry overwritten", owner, "ep")
		if snap, _ := v.snapshot(1); snap.Identities[owner.node].Static != owner.identity().Static {
			t.Error("the identity of a node in session was dropped")
		}
	})
	t.Run("before the owner", func(t *testing.T) {
		v := newView(t)
		v.join(mallory)
		learn(t, v.network, identityTable, mallory.name, mallory.entry(v.cfg.ID, posing))
		v.announce("ep", forged())
		v.snapshot(1)
		v.join(owner)
		v.announce("ep", owner.claim("ep", ownedIP))
		v.handshake(owner)
		if !v.ownersChanged() || !v.needsSnapshot() {
			t.Error("a completed handshake requires no new snapshot")
		}
		v.wantOwner("the owner has proved itself", owner, "ep")
	})
	t.Run("in place of the owner's", func(t *testing.T) {
		v := newView(t)
		v.join(mallory)
		learn(t, v.network, identityTable, mallory.name, mallory.entry(v.cfg.ID, posing))
		v.handshake(owner) // its entry has not reached this node
		v.announce("ep", forged())
		v.wantOwner("signed with a key that the handshake belies", nil, "")
		v.announce("ep", owner.claim("ep", ownedIP))
		v.wantOwner("signed with the proven key", owner, "ep")
	})
	t.Run("of this node", func(t *testing.T) {
		v := newView(t)
		v.join(mallory)
		learn(t, v.network, identityTable, mallory.name, mallory.entry(v.cfg.ID, func(i *directory.Identity) { i.NodeID = "self" }))
		v.announce("ep", mallory.claim("ep", ownedIP, func(c *crypto.EndpointClaim) { c.Owner = "self" }))
		v.wantOwner("claimed in this node's name", nil, "")
		if snap, _ := v.snapshot(1); len(snap.Identities) != 0 {
			t.Errorf("identities %v", snap.Identities)
		}
	})
	t.Run("copied", func(t *testing.T) {
		v := newView(t)
		for what, copied := range map[string][]byte{
			"another name":    owner.entry(v.cfg.ID),
			"another network": owner.entry("net", func(i *directory.Identity) { i.Name = mallory.name }),
			"garbage":         []byte("\xff"),
		} {
			if _, err := v.learn(identityTable, mallory.name, copied); err == nil {
				t.Errorf("%s: record was accepted", what)
			}
		}
	})
}

// A member claims all addresses in the name of nodes that do not exist. It has them
// until the owners complete a handshake.
func TestGhost(t *testing.T) {
	owner, mallory, _ := trio(t)
	v := newView(t)
	v.join(mallory)
	learn(t, v.network, identityTable, mallory.name, mallory.entry(v.cfg.ID, func(i *directory.Identity) { i.NodeID = "ghost" }))
	ghost := *mallory
	ghost.node = "ghost"
	v.announce("a", ghost.claim("a", ownedIP))
	v.wantOwner("the only claim", &ghost, "a")
	v.join(owner)
	v.announce("ep", owner.claim("ep", ownedIP))
	v.handshake(owner)
	v.wantOwner("the ghost may still prove itself", &ghost, "a")
	v.now = v.now.Add(provingTimeout)
	if !v.needsSnapshot() {
		t.Error("the passing of time requires no new snapshot")
	}
	v.wantOwner("it does not", owner, "ep")
	v.now = v.now.Add(time.Hour)
	v.wantOwner("nor later", owner, "ep")
}

// A new node receives two claims at once. It accepts that of the node with a
// completed handshake. Without one it selects the same claim in any order, and
// keeps it.
func TestNewcomer(t *testing.T) {
	for _, order := range [][]int{{0, 1}, {1, 0}} {
		owner, mallory, _ := trio(t)
		for _, proven := range []bool{false, true} {
			v := newView(t)
			v.join(owner, mallory)
			first, firstID := mallory, "a"
			if proven {
				v.handshake(owner)
				first, firstID = owner, "ep"
			}
			for _, i := range order {
				if i == 0 {
					v.announce("ep", owner.claim("ep", ownedIP))
				} else {
					v.announce("a", mallory.claim("a", ownedIP))
				}
			}
			v.wantOwner("two at once", first, firstID)
			v.handshake(owner, mallory)
			v.now = v.now.Add(time.Hour)
			v.wantOwner("later", first, firstID)
		}
	}
}

// The first claim is valid as long as no node has completed a handshake.
func TestFirstClaimStands(t *testing.T) {
	owner, mallory, _ := trio(t)
	v := newView(t)
	v.join(owner, mallory)
	v.announce("ep", owner.claim("ep", ownedIP))
	v.wantOwner("the first", owner, "ep")
	v.now = v.now.Add(time.Hour)
	v.announce("a", mallory.claim("a", ownedIP))
	v.wantOwner("the second", owner, "ep")
	v.announce("ep", mallory.claim("ep", ownedIP))
	v.wantOwner("over the first", owner, "ep")
}

// The name in gossip comes from the identity, because a VTEP need not be a gossip address.
func TestOwnerWithSeparateVTEP(t *testing.T) {
	v, owner, _, _ := established(t)
	for want, members := range map[string]map[netip.Addr]string{owner.name: {homeAddr: owner.name}, "": nil} {
		v.setMembers(members)
		if ep, _ := lookup(v.network); ep.NodeID != want {
			t.Errorf("among %v the endpoint is on node %q", members, ep.NodeID)
		}
	}
}
