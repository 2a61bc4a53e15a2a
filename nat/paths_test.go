package nat

import (
	"net/netip"
	"testing"
	"time"

	"github.com/ovnd/ovnd/nat/relay"
)

const (
	home  = "192.168.1.2:41000"
	home2 = "192.168.1.3:42000"
)

// Idle nodes send nothing. A packet finds the direct path at once, also after the routers have
// forgotten everything, and the path rests again.
func TestPathsRest(t *testing.T) {
	simulate(t, func(w *world, server *simNode) {
		alice, bob := w.add("198.51.100.11", home), w.add("198.51.100.12", home)
		time.Sleep(20 * time.Second)
		alice.expect(server, Direct)
		alice.expect(bob, Idle)
		for range 3 {
			w.quiet(time.Hour)
			w.talk(alice, bob, 300*time.Millisecond)
			if got := alice.told(bob).direct; got != bob.outside(got) || !bob.told(alice).direct.IsValid() {
				t.Fatalf("after 0.3 s alice's packets go to %v, and bob's to %v", got, bob.told(alice).direct)
			}
			time.Sleep(activeTime + time.Second)
			if path := alice.expect(bob, Direct); !path.Resting || alice.told(bob).direct.IsValid() {
				t.Fatalf("the path is %+v, and the next packet would go to %v; want it to rest", path, alice.told(bob).direct)
			}
		}
	})
}

// Gossip is no demand for a path.
func TestGossipWakesNothing(t *testing.T) {
	simulate(t, func(w *world, _ *simNode) {
		alice, bob := w.add("198.51.100.11", home), w.add("198.51.100.12", home)
		w.talk(alice, bob, time.Second)
		time.Sleep(time.Minute)
		began := time.Now()
		for range 100 {
			alice.Send(bob.self, []byte("unanswered"))
			time.Sleep(3 * time.Second)
		}
		w.do(func() {
			for to, at := range w.sentTo {
				if at.After(began) {
					t.Errorf("a datagram went to %v", to)
				}
			}
			if bob.gossip != 100 {
				t.Errorf("%d of 100 packets arrived", bob.gossip)
			}
		})
	})
}

// Two nodes of one LAN that have never exchanged a packet go on without internet, and rest again
// when it is back.
func TestLANWithoutInternet(t *testing.T) {
	simulate(t, func(w *world, _ *simNode) {
		alice, desk := w.add("198.51.100.11", home), w.add("198.51.100.11", home2)
		gossip := func(d time.Duration) (arrived int) {
			w.do(func() { desk.gossip = 0 })
			for range d / time.Second {
				alice.Send(desk.self, []byte("ping"))
				desk.Send(alice.self, []byte("ping"))
				time.Sleep(time.Second)
			}
			w.do(func() { arrived = desk.gossip })
			return arrived
		}
		time.Sleep(time.Hour)
		w.do(func() { alice.offline, desk.offline = true, true })
		if got := gossip(time.Minute); got < 58 {
			t.Errorf("%d of 60 packets of gossip arrived", got)
		}
		if got := alice.told(desk).direct; got != desk.local {
			t.Errorf("packets go to %v, want %v", got, desk.local)
		}
		w.do(func() { alice.offline, desk.offline = false, false })
		gossip(20 * time.Second)
		if !alice.expect(desk, Direct).Resting {
			t.Error("the path does not rest again")
		}
	})
}

// Nothing goes to an address that a peer has left, whether packets flow or the path rests meanwhile.
func TestFormerAddress(t *testing.T) {
	simulate(t, func(w *world, server *simNode) {
		alice := w.add("198.51.100.11", home)
		move := func(to string) (former netip.AddrPort) {
			w.do(func() {
				former, alice.public = alice.outside(server.local), netip.MustParseAddr(to)
				clear(alice.flows)
			})
			return former
		}
		expectSilence := func(former netip.AddrPort, d time.Duration) {
			t.Helper()
			w.do(func() {
				if ago := time.Since(w.sentTo[former]); ago < d {
					t.Errorf("a datagram went to %v %v ago", former, ago)
				}
			})
			if path := server.expect(alice, Direct); path.Direct == former {
				t.Errorf("the path is %+v", path)
			}
		}
		w.talk(server, alice, 5*time.Second)
		former := move("198.51.100.31")
		w.talk(server, alice, time.Minute)
		expectSilence(former, 58*time.Second)

		time.Sleep(time.Minute)
		former = move("198.51.100.32")
		w.talk(server, alice, time.Second)
		expectSilence(former, 30*time.Second)
	})
}

// Each kind of route finds its exact MTU, follows when it narrows without a word, and grows again.
func TestPathMTU(t *testing.T) {
	for name, tc := range map[string]struct {
		private   string
		symmetric bool
		want      State
	}{"native": {want: Direct}, "through NAT": {home, false, Direct}, "via a relay": {home, true, UDPRelay}} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(w *world, _ *simNode) {
				a, b := w.add("198.51.100.11", tc.private), w.add("198.51.100.12", tc.private)
				w.do(func() { a.symmetric = tc.symmetric })
				for _, step := range []struct {
					mtu    int
					within time.Duration
				}{{1372, 4 * time.Second}, {1252, 4 * time.Second}, {701, 4 * time.Second}, {1400, raiseInterval + 4*time.Second}} {
					w.do(func() { b.mtu = step.mtu })
					w.talk(a, b, step.within)
					if path := a.expect(b, tc.want); a.told(b).mtu != step.mtu || path.MTU != step.mtu+28 || !path.Narrow {
						t.Fatalf("the switch has the limit %d, want %d; the path is %+v", a.told(b).mtu, step.mtu, path)
					}
				}
				w.do(func() { b.mtu = 1472 })
				w.talk(a, b, raiseInterval+4*time.Second)
				if path := a.expect(b, tc.want); a.told(b).mtu != 0 || path.Narrow {
					t.Errorf("the limit %d is left; the path is %+v", a.told(b).mtu, path)
				}
				time.Sleep(time.Minute)
				w.quiet(time.Hour)
			})
		})
	}
}

// Two nodes with real addresses take a detour while UDP is blocked in one direction.
func TestDetour(t *testing.T) {
	simulate(t, func(w *world, _ *simNode) {
		a, b := w.add("198.51.100.2", ""), w.add("198.51.100.3", "")
		expect := func(detour bool) {
			t.Helper()
			if a.told(b).detour != detour || b.told(a).detour != detour {
				t.Fatalf("detours: %t and %t, want %t", a.told(b).detour, b.told(a).detour, detour)
			}
		}
		for _, within := range []time.Duration{500 * time.Millisecond, 3 * time.Second} { // at first, and later
			w.do(func() { b.noUDP = true })
			w.talk(a, b, within)
			expect(true)
			w.talk(a, b, 5*time.Second)
			if path := a.expect(b, TCPRelay); !path.Detour || !path.UDPBlocked {
				t.Errorf("the path is %+v", path)
			}
			w.do(func() { b.noUDP = false })
			w.talk(a, b, 3*time.Second)
			expect(false)
			if _, special := a.Path(b.self); special || a.expect(b, Direct).UDPBlocked {
				t.Errorf("the path is %+v", a.Paths()[b.self])
			}
		}

		// A node that is gone, or a short outage, is no reason.
		for outage := 6 * time.Second; outage < 12*time.Second; outage += 100 * time.Millisecond {
			w.do(func() { b.offline = true })
			w.talk(a, b, outage)
			a.expect(b, None)
			w.do(func() { b.offline = false })
			w.talk(a, b, 2*time.Second)
		}
		w.do(func() { b.noUDP = true })
		w.talk(a, b, time.Second)
		if n := a.told(b).detours; n != 2 {
			t.Errorf("%d detours, want the 2 from before", n)
		}
		if mtu := a.told(b).mtu; mtu != 0 {
			t.Errorf("the outages have lowered the MTU to %d", mtu)
		}
	})
}

// A node whose packets arrive from another address than its VTEP's seals them, and the other one
// finds it by a hint: both without a relay.
func TestDetourByHint(t *testing.T) {
	simulate(t, func(w *world, _ *simNode) {
		cloud, worker := w.add("172.31.0.11", ""), w.add("198.51.100.3", "")
		public := netip.MustParseAddr("198.51.100.2")
		w.do(func() { cloud.public = public })
		worker.SetHints(map[netip.Addr][]netip.Addr{cloud.self: {public}})
		time.Sleep(time.Minute)
		if path := worker.expect(cloud, Direct); !path.Detour || path.Direct.Addr() != public || path.UDPBlocked {
			t.Errorf("without packets the path is %+v", path)
		}
		w.talk(cloud, worker, time.Second)
		if path := cloud.expect(worker, Direct); !path.Detour {
			t.Errorf("the path back is %+v", path)
		}
	})
}

// A node finds out without packets that its manager's UDP port is blocked, and that it has opened.
func TestManagerIsRechecked(t *testing.T) {
	simulate(t, func(w *world, server *simNode) {
		w.do(func() { server.noUDP = true })
		alice := w.add("198.51.100.11", home)
		time.Sleep(time.Hour)
		if path := alice.expect(server, TCPRelay); !path.UDPBlocked {
			t.Errorf("the path is %+v", path)
		}
		w.do(func() { server.noUDP = false })
		time.Sleep(maxRecheckDelay + time.Minute)
		if path := alice.expect(server, Direct); path.UDPBlocked {
			t.Errorf("the path is %+v", path)
		}
		w.quiet(time.Hour)

		w.do(func() { server.noUDP = true })
		alice.NetworkChanged()
		time.Sleep(checkTime)
		if path := alice.expect(server, TCPRelay); !path.UDPBlocked {
			t.Errorf("after a change of the network the path is %+v", path)
		}
	})
}

// Any message is safe to handle.
func FuzzMessage(f *testing.F) {
	f.Add(putPing(kindNativePing, 1, 0), true)
	f.Add(putPong(make([]byte, idLen), netip.MustParseAddrPort(home)), false)
	f.Add(putRelayMessage(kindRelayRequest, netip.MustParseAddr("198.51.100.2"), []uint32{1}), false)
	f.Add(putSite([]netip.Addr{netip.MustParseAddr("198.51.100.11")}), true)
	f.Fuzz(func(t *testing.T, b []byte, unsealed bool) {
		simulate(t, func(w *world, server *simNode) {
			for _, from := range []*simNode{w.add("198.51.100.2", ""), w.add("198.51.100.11", home)} {
				if unsealed {
					server.Receive(from.self, relay.Path, b)
				}
				server.Message(from.self, from.local, b)
			}
			time.Sleep(time.Minute)
			w.quiet(time.Minute)
		})
	})
}
