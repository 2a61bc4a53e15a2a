package nattraversal

import (
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/ovnd/ovnd/encap"
)

// patience is the time limit for conditions.
// Two homes with the same private address find a direct path, lose it, and find it again.
func TestDirectPath(t *testing.T) {
	simulate(t, func(w *world, server *simNode) {
		alice, bob := w.homes()
		outside := func(n *simNode) netip.AddrPort { return netip.AddrPortFrom(n.public, n.local.Port()) }
		wantDirect := func(a, b *simNode, after time.Duration) {
			w.t.Helper()
			w.talk(a, b, after)
			there, _ := a.Path(b.self)
			back, _ := b.Path(a.self)
			if there.Direct != outside(b) || back.Direct != outside(a) {
				w.t.Fatalf("the paths between %s and %s go to %v and %v", a.public, b.public, there.Direct, back.Direct)
			}
		}
		wantDirect(alice, server, time.Second)
		wantDirect(alice, bob, time.Second)

		w.do(func() { alice.noUDP, bob.noUDP = true, true })
		w.talk(alice, bob, 20*time.Second)
		if path, _ := alice.Path(bob.self); path.Direct.IsValid() {
			w.t.Errorf("packets stay on the path that was cut: %+v", path)
		}
		w.do(func() { alice.noUDP, bob.noUDP = false, false })
		wantDirect(alice, bob, 20*time.Second)
		w.do(func() {
			for to := range w.sentTo {
				if !slices.Contains([]netip.AddrPort{outside(alice), outside(bob), server.local, alice.local}, to) {
					w.t.Errorf("a datagram went to %s, which nobody has named", to)
				}
			}
		})
	})
}

func FuzzCall(f *testing.F) {
	f.Add(putCandidates(kindCall, []netip.AddrPort{netip.MustParseAddrPort("192.0.2.1:4789"), netip.MustParseAddrPort("[2001:db8::1]:4789")})[1:])
	f.Fuzz(func(t *testing.T, b []byte) {
		list := parseCandidates(b)
		if again := parseCandidates(putCandidates(kindCall, list)[1:]); !slices.Equal(list, again) {
			t.Errorf("%v becomes %v", list, again)
		}
	})
}

func TestSwitchAndRelayAreConnected(t *testing.T) {
	simulate(t, func(w *world, _ *simNode) {
		alice, bob := w.homes()
		alice.Relay(bob.self, []byte("sealed"))
		bob.Message(alice.self, alice.local, nil)
		w.quiet(time.Second)
		w.do(func() {
			if !slices.Equal(bob.relayed, []string{"sealed"}) {
				w.t.Errorf("the switch got %q", bob.relayed)
			}
		})
		near, far := net.Pipe()
		if alice.AcceptTLS(near); far.SetDeadline(time.Time{}) == nil {
			w.t.Error("the relay did not get the connection")
		}
	})
}

func TestNewSourceIsPingedAtOnce(t *testing.T) {
	simulate(t, func(w *world, _ *simNode) {
		alice, bob := w.homes()
		heard := func() { alice.Heard(bob.self, netip.AddrPortFrom(bob.public, 5000)) }
		alice.sends(kindPing, 0, 0, heard) // at rest
		w.talk(alice, bob, time.Second)
		time.Sleep(time.Millisecond) // between two checks
		alice.sends(kindPing, 1, 1, heard)
		alice.sends(kindPing, 0, 0, heard)
	})
}

func TestFloodOfMessagesIsBounded(t *testing.T) {
	n := New(Config{})
	for range 2 * maxEvents {
		n.Message(encap.NodeAddr("bob"), netip.AddrPort{}, putPing(kindPing, 1, 1400))
	}
	if waiting, e := len(n.events), <-n.events; waiting != maxEvents || len(e.b) != 1+idLen {
		t.Errorf("%d messages of %d bytes wait", waiting, len(e.b))
	}
}
