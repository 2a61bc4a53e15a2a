package dataplane_test

import (
	"errors"
	"maps"
	"net/netip"
	"slices"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// A watchingEnd is a traversal that counts how often a path was woken.
type watchingEnd struct {
	natEnd
	woken *atomic.Int64
}

func (*watchingEnd) PathsChanged()     {}
func (e *watchingEnd) Wake(netip.Addr) { e.woken.Add(1) }

// A probedWorld has two nodes with real addresses that answer path probes, and a task on each.
type probedWorld struct {
	natWorld
	woken  [2]atomic.Int64
	n1, n2 *sealedNode
	a, b   *lab.Host
}

func probed(t *testing.T, encrypted bool, tune ...func(*sealedWorld)) *probedWorld {
	w := new(probedWorld)
	sealedAcross(t, 2, false, func(n *sealedNode) dataplane.Traversal {
		return &watchingEnd{world: &w.natWorld, node: n, woken: &w.woken[n.id[1]-'1']}
	}, append(tune, func(sealed *sealedWorld) {
		w.sealedWorld = sealed
		if !encrypted {
			sealed.snap.Encrypted, sealed.snap.MTU = false, encap.DefaultMTU
		}
		for id, identity := range sealed.snap.Identities {
			identity.Name, identity.Features = id, directory.FeaturePathProbes
			sealed.snap.Identities[id] = identity
		}
	})...)
	w.n1, w.n2 = w.nodes[0], w.nodes[1]
	w.a, w.b = w.task(w.n1, "10.0.0.1"), w.task(w.n2, "10.0.0.2")
	return w
}

func (w *probedWorld) mustPing(p lab.Ping) {
	w.t.Helper()
	if err := ping(w.t, w.a, "10.0.0.2", p, testTimeout); err != nil {
		w.t.Fatal(err)
	}
}

// Only the first packet after a rest wakes a path. One node's detour needs nothing of the other.
func TestWakeAndDetour(t *testing.T) {
	w := probed(t, false)
	w.session(w.n1, w.n2)
	for want := range int64(2) {
		w.mustPing(lab.Ping{})
		w.mustPing(lab.Ping{})
		if got := w.woken[0].Load(); got != want+1 {
			t.Fatalf("woken %d times, want %d", got, want+1)
		}
		w.n1.sw.Rest(w.n2.vtep)
	}
	for _, detour := range []bool{true, false} {
		w.n1.sw.SetDetour(w.n2.vtep, detour)
		before := w.relayed.Load()
		transfer(t, w.a, w.b, netip.MustParseAddr("10.0.0.2"), 1<<20)
		if got := w.relayed.Load() > before+100; got != detour {
			t.Errorf("packets went via the relay: %t, want %t", got, detour)
		}
	}
	checkLedger(t, w.n1.sw)
	checkLedger(t, w.n2.sw)
}

// On a narrow path packets without DF arrive in fragments, and the senders of others learn the MTU.
func TestPathMTULimit(t *testing.T) {
	const mtu = 1400 // Linux 7.3 does not lower a route's MTU below 1280
	for _, encrypted := range []bool{false, true} {
		w := probed(t, encrypted)
		w.n1.sw.SetPathMTU(w.n2.vtep, mtu)
		w.a.Sysctl("net.ipv4.ip_no_pmtu_disc", "1")
		w.mustPing(lab.Ping{Size: 4000})
		if n := drops(w.n1.sw)[dataplane.DropTooBig.String()]; n != 0 {
			t.Errorf("%d packets without DF were dropped", n)
		}
		w.a.Sysctl("net.ipv4.ip_no_pmtu_disc", "0")
		fits := mtu - encap.PlainOverhead
		if encrypted {
			fits = mtu - encap.SealedOverhead
		}
		w.mustPing(lab.Ping{Size: fits, DF: true})
		if err := ping(t, w.a, "10.0.0.2", lab.Ping{Size: fits + 1, DF: true}, testTimeout); !errors.Is(err, syscall.EMSGSIZE) {
			t.Errorf("a packet that is one byte too large: %v", err)
		}
		checkLedger(t, w.n1.sw)
	}
}

// With the data port blocked in one direction, the handshake is repeated via the relay, and the
// packets of an encrypted network follow it.
func TestHandshakeViaRelay(t *testing.T) {
	w := probed(t, true, func(w *sealedWorld) {
		w.nodes[1].host.Nft(t, "table inet wall { chain in { type filter hook input priority 0; udp dport 4789 drop; }; }", "-f", "-")
	})
	w.session(w.n1, w.n2)
	w.mustPing(lab.Ping{})
}

// A SYN that arrives before gossip has named its sender waits for that, sealed or not.
func TestSYNBeforeGossip(t *testing.T) {
	for _, encrypted := range []bool{false, true} {
		w := probed(t, encrypted)
		w.session(w.n1, w.n2)
		early := *w.snap
		early.Peers, early.Identities = maps.Clone(early.Peers), maps.Clone(early.Identities)
		delete(early.Peers, w.n1.vtep)
		delete(early.Identities, w.n1.id)
		w.n2.sw.SetNetwork(&early)
		if len(w.n2.sw.Paths()) != 0 {
			t.Errorf("a node that has left has the path %+v", w.n2.sw.Paths())
		}
		go func() {
			for w.n2.sw.Stats().Total.Held == 0 && t.Context().Err() == nil {
				time.Sleep(time.Millisecond)
			}
			w.n2.sw.SetNetwork(w.snap)
		}()
		transfer(t, w.a, w.b, netip.MustParseAddr("10.0.0.2"), 1000)
		for _, why := range []dataplane.Drop{dataplane.DropForeignNode, dataplane.DropUnknownVTEP} {
			if n := drops(w.n2.sw)[why.String()]; n != 0 {
				t.Errorf("%d packets were dropped as %s", n, why)
			}
		}
	}
}

// Packets via a relay over TCP have no address on the underlay: a capture names their VTEP.
func TestTapViaRelay(t *testing.T) {
	w := probed(t, false)
	w.session(w.n1, w.n2)
	w.n1.sw.SetDetour(w.n2.vtep, true)
	tap, err := w.n1.sw.AddTap(dataplane.TapConfig{Underlay: true, Snaplen: 100})
	if err != nil {
		t.Fatal(err)
	}
	defer tap.Close()
	w.mustPing(lab.Ping{})
	w.until("the request is captured", func() bool {
		packets, _ := tap.Read()
		return slices.ContainsFunc(packets, func(p dataplane.TappedPacket) bool { return p.Sent && p.Sealed && p.Peer == w.n2.vtep })
	})
}
