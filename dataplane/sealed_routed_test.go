package dataplane_test

import (
	"net/netip"
	"testing"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// withPrivateAddresses replaces the nodes. The test's own namespace has no route to the new addresses, so the
// switches take them for ones behind a router.
func withPrivateAddresses(w *sealedWorld) {
	old := w.nodes
	w.nodes = nil
	clear(w.snap.Peers)
	for i, was := range old {
		addr := netip.AddrFrom4([4]byte{172, 16, 0, byte(1 + i)})
		was.host.Addr("eth0", addr.String()+"/24")
		n := w.start(was.id, was.host, addr)
		w.snap.Identities[n.id] = directory.Identity{NodeID: n.id, Static: n.identity.Statement().Static, VTEP: addr}
		w.snap.Peers[addr] = n.id
	}
}

func (w *probedWorld) pingIsSealed() bool {
	w.session(w.n1, w.n2)
	before := w.n1.engine.Stats().Peers[0].Sessions[0].Sent
	const pings = 5
	for range pings {
		w.mustPing(lab.Ping{})
	}
	return w.n1.engine.Stats().Peers[0].Sessions[0].Sent >= before+pings
}

// Packets stay sealed on a path that drops VXLAN, also after a rest and after a probe's answer.
func TestSealedWhileVXLANIsBlocked(t *testing.T) {
	w := probed(t, false)
	sw, peer := w.n1.sw, w.n2.vtep
	for i, step := range []func(){func() { sw.SetVXLANBlocked(peer, true) }, func() { sw.Rest(peer) }, func() { sw.SetDetour(peer, false) }} {
		if step(); !w.pingIsSealed() {
			t.Errorf("packets are clear after step %d", i+1)
		}
	}
	if sw.SetVXLANBlocked(peer, false); w.pingIsSealed() {
		t.Error("packets stay sealed when VXLAN passes again")
	}
}

// A probe's answer lets VXLAN take a routed way between private addresses, but only until the next rest.
func TestSealedUntilProbed(t *testing.T) {
	w := probed(t, false, withPrivateAddresses)
	pingIsSealed := w.pingIsSealed
	if !pingIsSealed() {
		t.Error("the first packets are clear")
	}
	w.n1.sw.SetDetour(w.n2.vtep, false)
	if pingIsSealed() {
		t.Error("packets stay sealed after a probe's answer")
	}
	w.n1.sw.Rest(w.n2.vtep)
	if !pingIsSealed() {
		t.Error("the first packets after a rest are clear")
	}
	w.publish(func(s *directory.Snapshot) { s.Peers = map[netip.Addr]string{w.n1.vtep: "", w.n2.vtep: ""} })
	if !pingIsSealed() {
		t.Error("packets to a node that gossip has not named yet are clear")
	}
	checkLedger(t, w.n1.sw)
}
