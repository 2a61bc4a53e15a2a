package dataplane_test

import (
	"maps"
	"net/netip"
	"slices"
	"testing"

	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// A member sends from another member's address, directly after a datagram from its own. The two arrive together,
// and differ in nothing else.
func TestStolenSourceWithinARun(t *testing.T) {
	t.Parallel()
	for name, tune := range map[string]func(*sealedWorld){"encrypted": func(*sealedWorld) {}, "plain": publicPlain} {
		t.Run(name, func(t *testing.T) {
			w := sealed(t, 3, false, tune)
			n1, n2 := w.nodes[0], w.nodes[1]
			for i, addr := range []string{"10.0.0.1", "10.0.0.2", "10.0.0.3"} {
				w.task(w.nodes[i], addr)
			}
			own, stolen := w.inner("10.0.0.2", "10.0.0.1"), w.inner("10.0.0.3", "10.0.0.1")
			const headers = 4 + 14 // VNI, flags and Ethernet
			copy(stolen, own[:headers])
			session := w.session(n2, n1)
			run := slices.Concat(w.seal(session, own), w.seal(session, stolen))
			sendRun(t, speaker(t, n2.host, n2.addr), n1.sw, run, len(run)/2)
			w.expectOneStolen(n1, 1)
		})
	}
}

// A member has a session with a node whose plain network it otherwise reaches by VXLAN, as for a detour. It
// cannot send from the address of a third node's task there.
func TestStolenSourceOnADetour(t *testing.T) {
	t.Parallel()
	w := probed(t, false)
	w.publish(w.n2.claim(netip.MustParseAddr("10.0.0.3")))
	w.publish(func(s *directory.Snapshot) {
		ep := *s.Endpoints.At(netip.MustParseAddr("10.0.0.3"))
		ep.VTEP = netip.MustParseAddr("192.0.2.99")
		s.Peers = maps.Clone(s.Peers)
		s.Endpoints, s.Peers[ep.VTEP] = s.Endpoints.With(ep.Addr, &ep), gossipName("n3")
	})
	conn := speaker(t, w.n2.host, w.n2.addr)
	for _, src := range []string{"10.0.0.2", "10.0.0.3"} {
		w.send(conn, w.n1, w.sealBy(w.n2, w.n1, src, "10.0.0.1"))
	}
	w.expectOneStolen(w.n1, 1)
}

// expectOneStolen checks that a node has dropped one packet for its source, and delivered the others.
func (w *sealedWorld) expectOneStolen(n *sealedNode, others uint64) {
	w.t.Helper()
	var delivered, stolen uint64
	w.until("all packets are handled", func() bool {
		total := n.sw.Stats().Total
		delivered, stolen = total.PortOut.Packets, total.Drops[dataplane.DropStolenSource.String()]
		return delivered+stolen > others
	})
	if delivered != others || stolen != 1 {
		w.t.Errorf("%d packets delivered, and %d dropped for their source", delivered, stolen)
	}
}
