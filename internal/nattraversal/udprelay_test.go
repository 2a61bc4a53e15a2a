package nattraversal

import (
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func TestUDPRelayBeginsRenewsAndEnds(t *testing.T) {
	simulate(t, func(w *world, server *simNode) {
		alice, bob := w.homes()
		expect := func(when string, relay netip.AddrPort, indexes ...uint32) {
			w.t.Helper()
			if told := alice.told(bob); told.relay != relay || !slices.Equal(told.indexes, indexes) {
				w.t.Errorf("%s the switch has %+v", when, told)
			}
		}
		w.do(func() { alice.symmetric = true })
		w.talk(alice, bob, time.Second)
		expect("behind a symmetric NAT", server.local, 0)
		alice.sends(kindRelayRequest, 3, 4, func() { w.talk(alice, bob, 4*relayRenewal) })

		w.do(func() { alice.index = 7 })
		w.talk(alice, bob, time.Second)
		expect("with a new session", server.local, 7)
		alice.Message(bob.self, bob.local, putRelayMessage(kindRelayResponse, bob.self, []uint32{8}))
		alice.Message(server.self, server.local, []byte{kindRelayResponse, 1})
		synctest.Wait()
		expect("after wrong responses", server.local, 7)

		time.Sleep(time.Minute)
		expect("at rest", netip.AddrPort{})
		w.talk(alice, bob, time.Second)
		w.do(func() { alice.symmetric = false })
		w.talk(alice, bob, 10*time.Second)
		expect("with a direct path", netip.AddrPort{})
	})
}

func TestRelayRequestsBackOff(t *testing.T) {
	simulate(t, func(w *world, _ *simNode) {
		alice, bob := w.homes()
		w.do(func() { bob.noUDP = true })
		alice.sends(kindRelayRequest, 15, 25, func() { w.talk(alice, bob, time.Minute) })
	})
}

func TestNodeBehindNATDoesNotRelay(t *testing.T) {
	simulate(t, func(w *world, server *simNode) {
		alice, bob := w.homes()
		alice.Message(server.self, server.local, putRelayMessage(kindRelayRequest, bob.self, []uint32{1}))
		w.quiet(time.Second)
	})
}
