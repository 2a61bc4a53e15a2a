package discovery

import (
	"fmt"
	"testing"
	"time"

	"golang.org/x/time/rate"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// inName returns a change that puts another node's ID into a claim.
func inName(node string) func(*crypto.EndpointClaim) {
	return func(c *crypto.EndpointClaim) { c.Owner = node }
}

// addrOf returns an address of the network that no other test uses.
func addrOf(i int) string { return fmt.Sprintf("10.10.%d.%d", 1+i/250, 1+i%250) }

// repeat changes the records of many endpoints, one after the other, rate times per
// second for d. It takes a snapshot every lookInterval.
func (v *view) repeat(d time.Duration, rate int, change func(i int) (endpointID string, record []byte)) {
	v.t.Helper()
	each := time.Second / time.Duration(rate)
	var examined time.Duration
	for at, i := time.Duration(0), 0; at < d; at, i = at+each, i+1 {
		v.now = v.now.Add(each)
		v.announce(change(i))
		if at-examined >= lookInterval {
			examined = at
			if !v.isThrottled() {
				v.snapshot(1)
			}
			v.needsSnapshot()
		}
	}
}

// A member changes the records of many endpoints continuously, in its own name or
// in that of another node. The work for this is limited, and the other node's
// claims count testTimeout afterwards.
func TestChangesAreBounded(t *testing.T) {
	for _, forged := range []bool{false, true} {
		v, owner, mallory, other := established(t)
		records := make([][]byte, 500)
		for i := range records {
			if records[i] = mallory.claim(fmt.Sprint("m", i%50), addrOf(i)); forged {
				records[i] = mallory.claim(fmt.Sprint("m", i%50), addrOf(i), inName(other.node))
			}
		}
		const seconds, rate = 5, 2000
		verified, examined := v.work.verified, v.work.examined
		v.repeat(seconds*time.Second, rate, func(i int) (string, []byte) { return fmt.Sprint("m", i%50), records[i%len(records)] })
		verified, examined = v.work.verified-verified, v.work.examined-examined
		if most := ownerBurst + seconds*ownerChecks; verified == 0 || verified > most {
			t.Errorf("forged %v: verified %d signatures for %d changes, want at most %d", forged, verified, seconds*rate, most)
		}
		if most := examineBurst + seconds*examineRate; examined > most {
			t.Errorf("forged %v: examined %d records, want at most %d", forged, examined, most)
		}
		v.wantOwner("meanwhile", owner, "ep")
		v.announce("ep", owner.claim("ep", ownedIP, released))
		v.wantOwner("released", nil, "")
		v.announce("ep2", other.claim("ep2", ownedIP))
		for end := v.now.Add(time.Minute); v.now.Before(end) && v.standingClaim("ep2") == nil; v.now = v.now.Add(lookInterval) {
			v.snapshot(1)
		}
		v.wantOwner("the other node's claim", other, "ep2")
	}
}

// standingClaim returns the valid claim for an endpoint.
func (v *view) standingClaim(id string) *locationRecord { return v.remote[id].inForce }

// A member has many claims in the name of a node that does not exist. It
// continuously changes that node's keys, so that all claims must be checked again.
func TestChangesOfKeysAreBounded(t *testing.T) {
	v, owner, mallory, _ := established(t)
	ghost := func(i *directory.Identity) { i.NodeID = "ghost" }
	s := newTestSwarm(t)
	keys := [2]*member{mallory, s.member("mallory", mallory.name, mallory.vtep.String())}
	const many, seconds, burst = 2000, 10, 1000
	v.work.others = rate.NewLimiter(otherChecks, burst)
	for i := range many {
		v.announce(fmt.Sprint("g", i), mallory.claim(fmt.Sprint("g", i), addrOf(i), inName("ghost")))
	}
	verified := v.work.verified
	for i := range seconds * 5 {
		v.now = v.now.Add(lookInterval)
		learn(t, v.network, identityTable, mallory.name, keys[i%2].entry(v.cfg.ID, ghost))
		v.snapshot(1)
	}
	verified = v.work.verified - verified
	if most := burst + seconds*otherChecks; verified == 0 || verified > most {
		t.Errorf("verified %d signatures for %d changes of keys, want at most %d", verified, seconds*5, most)
	}
	v.wantOwner("meanwhile", owner, "ep")
}

// A member claims an address on a large network, so that two claims compete
// continuously. The network is not searched each time.
func TestDisputesAreBounded(t *testing.T) {
	v, owner, mallory, _ := established(t)
	const many, seconds = 2000, 5
	for i := range many {
		v.announce(fmt.Sprint("o", i), owner.claim(fmt.Sprint("o", i), addrOf(i)))
	}
	v.snapshot(1)
	v.announce("a", mallory.claim("a", ownedIP))
	v.snapshot(1)
	examined := v.work.examined
	for range seconds * 100 {
		v.now = v.now.Add(publishDelay)
		if v.needsSnapshot() && !v.isThrottled() {
			v.snapshot(1)
		}
	}
	examined = v.work.examined - examined
	if most := examineBurst + seconds*examineRate + 2*many; examined < many || examined > most {
		t.Errorf("examined %d records, want at most %d", examined, most)
	}
	v.wantOwner("meanwhile", owner, "ep")
}

func TestNothingIsKeptOfAFormerOwner(t *testing.T) {
	v, owner, _, _ := established(t)
	v.announce("ep", nil)
	v.leave(owner)
	delete(v.proven, owner.node)
	delete(v.alive, owner.node)
	v.wantOwner("without entry and session", nil, "")
	if len(v.work.owners)+len(v.remote)+len(v.holders) > 0 || v.network.proven[owner.node] != nil || v.hasPendingWork() || v.ownersChanged() {
		t.Errorf("%+v is left", v.ownership)
	}
}
