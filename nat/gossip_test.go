package nat

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ovnd/ovnd/nat/relay"
)

// Gossip for an older node takes the way of its own gossip.
func TestGossipIsMirrored(t *testing.T) {
	simulate(t, func(w *world, server *simNode) {
		old := w.add("198.51.100.11", home)
		w.do(func() { old.legacy = true })
		server.PathsChanged()
		synctest.Wait()
		send := func() { server.Send(old.self, []byte("x")) }
		for _, end := range []func(){
			func() { time.Sleep(mirrorTime) },
			func() { server.Receive(old.self, relay.Gossip, nil) },
		} {
			server.Message(old.self, old.local, []byte{kindGossip})
			synctest.Wait()
			server.sends(kindGossip, 1, 1, send)
			end()
			server.sends(kindGossip, 0, 0, send)
		}
	})
}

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
