package nattraversal

import (
	"net/netip"
	"testing"
	"time"
)

// Each silence of the relays is tested, but only while a direct route is known that could replace them.
func TestSilentRelaysGetEchoRequests(t *testing.T) {
	simulate(t, func(w *world, _ *simNode) {
		alice, bob := w.homes()
		gossip := func() {
			for range 3 {
				alice.Send(bob.self, []byte("unanswered"))
				time.Sleep(3 * time.Second)
			}
		}
		alice.sends(kindEchoRequest, 0, 0, gossip)
		for range 2 {
			w.talk(alice, bob, time.Second)
			time.Sleep(time.Minute)
			alice.sends(kindEchoRequest, 3, 3, gossip)
			alice.Message(bob.self, netip.AddrPort{}, putCandidates(kindCandidates, nil)) // bob has moved
			alice.sends(kindEchoRequest, 0, 0, gossip)
		}
	})
}
