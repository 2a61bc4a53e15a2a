package dataplane_test

import (
	"net/netip"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/lab"
)

// A natWorld has two nodes behind NAT, n1 and n2, and n3, which they reach.
type natWorld struct {
	*sealedWorld
	relayed atomic.Int64 // datagrams by Traversal.Relay
	cut     atomic.Bool  // it fails
}

// A natEnd is one node's traversal.
type natEnd struct {
	world *natWorld
	node  *sealedNode
	heard atomic.Pointer[netip.AddrPort]
}

func (e *natEnd) Crosses(vtep netip.Addr) bool {
	return vtep != e.node.vtep && (encap.IsNodeAddr(vtep) || encap.IsNodeAddr(e.node.vtep))
}

func (e *natEnd) Relay(vtep netip.Addr, datagram []byte) bool {
	if e.world.cut.Load() {
		return false
	}
	e.world.relayed.Add(1)
	for _, n := range e.world.nodes {
		if n.vtep == vtep {
			n.sw.ReceiveRelayed(e.node.vtep, datagram)
		}
	}
	return true
}

func (e *natEnd) Heard(_ netip.Addr, from netip.AddrPort)    { e.heard.Store(&from) }
func (e *natEnd) Message(netip.Addr, netip.AddrPort, []byte) {}

func behindNAT(t *testing.T) *natWorld {
	w := new(natWorld)
	sealedAcross(t, 3, false, func(n *sealedNode) dataplane.Traversal {
		if n.id != "n3" {
			n.vtep = encap.NodeAddr(n.id)
		}
		return &natEnd{world: w, node: n}
	}, func(sealed *sealedWorld) {
		w.sealedWorld = sealed // before the nodes use it
		sealed.snap.Encrypted, sealed.snap.MTU = false, encap.DefaultMTU
	})
	return w
}

func (n *sealedNode) data() netip.AddrPort { return netip.AddrPortFrom(n.addr, encap.VXLANPort) }

// Two nodes behind NAT exchange the packets of a plain network, sealed: by Traversal.Relay first,
// then directly, and by a relay that forwards datagrams without opening them.
func TestPathsThroughNAT(t *testing.T) {
	w := behindNAT(t)
	n1, n2, n3 := w.nodes[0], w.nodes[1], w.nodes[2]
	a, b := w.task(n1, "10.0.0.1"), w.task(n2, "10.0.0.2")
	exchange := func(path string, relayed bool) {
		t.Helper()
		before := w.relayed.Load()
		if err := ping(t, a, "10.0.0.2", lab.Ping{Size: encap.DefaultEncryptedMTU, DF: true}, testTimeout); err != nil {
			t.Fatalf("%s: %v", path, err)
		}
		transfer(t, a, b, netip.MustParseAddr("10.0.0.2"), 1<<20)
		if got := w.relayed.Load() > before+100; got != relayed {
			t.Errorf("%s: Traversal.Relay has sent the packets: %t, want %t", path, got, relayed)
		}
	}
	exchange("by Traversal.Relay", true)

	n1.sw.SetDirect(n2.vtep, n2.data())
	n2.sw.SetDirect(n1.vtep, n1.data())
	exchange("directly", false)

	n1.sw.SetDirect(n2.vtep, netip.AddrPort{})
	n2.sw.SetDirect(n1.vtep, netip.AddrPort{})
	n3.sw.SetDirect(n1.vtep, n1.data())
	n3.sw.SetDirect(n2.vtep, n2.data())
	opened := n3.sw.Stats().Total.PortOut.Packets
	for _, pair := range [][2]*sealedNode{{n1, n2}, {n2, n1}} {
		from, to := pair[0], pair[1]
		indexes := from.sw.Indexes(to.vtep)
		for _, index := range indexes {
			if !n3.sw.Forward(from.data(), index, to.vtep) {
				t.Fatal("the relay refuses to forward")
			}
		}
		from.sw.SetRelay(to.vtep, n3.data(), indexes)
	}
	exchange("via a relay over UDP", false)
	if out := n3.sw.Stats().Total; out.PortOut.Packets != opened || out.WireOut.Packets < 700 {
		t.Errorf("the relay's counters are %+v, want only forwarded packets", out)
	}
	w.nothingClear(noise(1<<20, 1)[1000:1032])
	for _, n := range w.nodes {
		checkLedger(t, n.sw)
	}
}

// Packets to a node behind NAT are dropped and counted while no path leads there.
func TestNoPathThroughNAT(t *testing.T) {
	w := behindNAT(t)
	a := w.task(w.nodes[0], "10.0.0.1")
	w.task(w.nodes[1], "10.0.0.2")
	w.session(w.nodes[0], w.nodes[1])
	w.cut.Store(true)
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		_ = ping(t, a, "10.0.0.2", lab.Ping{}, time.Second)
	}()
	w.dropped(w.nodes[0], dataplane.DropNoRelay, 1)
	<-ended
}
