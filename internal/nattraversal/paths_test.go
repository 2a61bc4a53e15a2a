package nattraversal

import (
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ovnd/ovnd/internal/nattraversal/relay"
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

func TestPathWaitsForSession(t *testing.T) {
	simulate(t, func(w *world, _ *simNode) {
		alice, bob := w.homes()
		w.do(func() { alice.noSession = true })
		alice.sends(kindCall, 0, 0, func() {
			alice.packet(bob)
			time.Sleep(5 * time.Second)
		})
		if n := alice.told(bob).wanted; n < 10 || n > 30 {
			w.t.Errorf("a session was asked for %d times", n)
		}
		w.do(func() { alice.noSession = false })
		time.Sleep(time.Second)
		alice.expect(bob, Direct)
	})
}

func TestPathNamesItsRelay(t *testing.T) {
	simulate(t, func(w *world, server *simNode) {
		alice, bob := w.homes()
		w.do(func() { bob.noUDP = true })
		w.talk(alice, bob, time.Second)
		if path := alice.expect(bob, TCPRelay); path.Relay != server.self || path.RTT != 2*oneWay || path.State.String() != "via TCP relay" {
			w.t.Errorf("the path is %+v", path)
		}
		w.do(func() { alice.noRelay = true })
		alice.expect(bob, None)
		time.Sleep(time.Minute)
		alice.expect(bob, Idle)
	})
}

// A resting path keeps its last address as the fallback, until the peer names others.
func TestFallback(t *testing.T) {
	simulate(t, func(w *world, server *simNode) {
		alice, bob := w.homes()
		w.talk(alice, bob, time.Second)
		direct := alice.told(bob).direct
		time.Sleep(time.Minute)
		if got := alice.told(bob).fallback; got != direct {
			w.t.Errorf("the fallback is %v, want %v", got, direct)
		}
		w.do(func() { server.offline = true })
		w.talk(alice, bob, 2*time.Second)
		alice.expect(bob, Direct)

		time.Sleep(time.Minute)
		alice.Message(bob.self, netip.AddrPort{}, putCandidates(kindCandidates, nil))
		synctest.Wait()
		if got := alice.told(bob).fallback; got.IsValid() {
			w.t.Errorf("the fallback is still %v", got)
		}

		w.do(func() { server.offline = false })
		bob.packet(alice) // alice only assists
		time.Sleep(time.Second)
		if told := alice.told(bob); told.fallback != direct || told.direct.IsValid() {
			w.t.Errorf("after the peer's search the switch has %+v", told)
		}
	})
}

func TestSearchBacksOff(t *testing.T) {
	simulate(t, func(w *world, _ *simNode) {
		alice, bob := w.homes()
		talk := func() { w.talk(alice, bob, time.Minute) }
		changed := func() { alice.NetworkChanged(); talk() }
		alice.sends(kindCall, 1, 3, talk) // also to the server
		alice.sends(kindCall, 2, 2, changed)
		w.do(func() { bob.offline, alice.noRelay = true, true })
		// At 0, 1, 2, 3, 4, 6, 10, 18 and 34 s, and now and then to the server for a fresh reflexive address.
		alice.sends(kindCall, 9, 12, talk)
		alice.sends(kindCall, 9, 12, changed)
		time.Sleep(15 * time.Second)
		alice.sends(kindCall, 9, 12, talk)
	})
}

func TestRateOfPings(t *testing.T) {
	simulate(t, func(w *world, a *simNode) {
		alice, bob := w.homes()
		w.talk(alice, bob, 5*time.Second)
		alice.sends(kindPing, 75, 85, func() { w.talk(alice, bob, 20*time.Second) })

		b := w.add("198.51.100.2", "")
		expect := func(native, vxlan int) { // in 20 s, with the probes of the MTU
			w.t.Helper()
			talk := func() { w.talk(a, b, 20*time.Second) }
			talk()
			a.sends(kindNativePing, native*4/5, native*6/5, talk)
			a.sends(kindVXLANPing, vxlan*4/5, vxlan*6/5, talk)
		}
		expect(36, 20)
		w.do(func() { b.noVXLAN = true })
		expect(36, 20)
		w.do(func() { b.offline = true })
		expect(20, 20)
		w.do(func() { b.offline, b.noUDP = false, true })
		expect(10, 0)
	})
}

// Pings that were unanswered before a rest are no evidence after it.
func TestRestEndsSuspicion(t *testing.T) {
	simulate(t, func(w *world, a *simNode) {
		b := w.add("198.51.100.2", "")
		w.talk(a, b, time.Second)
		w.do(func() { b.offline = true })
		time.Sleep(time.Minute)
		w.do(func() { b.offline = false })
		a.sends(kindCall, 0, 0, func() { w.talk(a, b, time.Second) })
		wantSealed(a, b, false)
	})
}

func TestRechecksBackOff(t *testing.T) {
	simulate(t, func(w *world, server *simNode) {
		w.do(func() { server.noUDP = true })
		alice := w.add("198.51.100.11", home)
		alice.sends(kindCall, 50, 100, func() { time.Sleep(time.Hour) })
		alice.NetworkChanged()
		time.Sleep(2 * checkTime)
		w.do(func() { server.noUDP = false })
		time.Sleep(15 * time.Second)
		alice.expect(server, Direct)
	})
}

// NAT between two real addresses passes pings, but the peer would drop VXLAN from its address.
func TestTranslatedSourceTakesDetour(t *testing.T) {
	simulate(t, func(w *world, server *simNode) {
		a := w.add("198.51.100.2", "")
		w.do(func() { server.offline = true }) // the test answers in its place
		a.packet(server)
		synctest.Wait()
		a.Message(server.self, server.local, putPong(a.told(server).pingID, netip.MustParseAddrPort("192.0.2.1:4000")))
		synctest.Wait()
		if !a.told(server).detour {
			w.t.Error("no detour")
		}
		w.do(func() { server.offline = false })
		w.talk(a, server, 5*time.Second)
		if told := a.told(server); told.detour || told.direct.IsValid() || told.fallback.IsValid() {
			w.t.Errorf("without NAT the switch has %+v", told)
		}
	})
}

func TestMTUFollowsInterfaceAndNetworks(t *testing.T) {
	simulate(t, func(w *world, a *simNode) {
		b := w.add("198.51.100.2", "")
		for _, step := range []struct {
			linkMTU, slack, want int
			tell                 func()
		}{
			{1300, 0, 1300, a.NetworkChanged},
			{1200, 0, 1200, a.NetworkChanged},
			{1300, 0, 1300, a.NetworkChanged},
			{0, 100, 1372, a.PathsChanged},
			{0, 0, 1472, a.PathsChanged},
			{1250, 0, 1250, a.NetworkChanged},
			{0, 0, 1472, a.NetworkChanged},
		} {
			w.do(func() { a.linkMTU, a.slack = step.linkMTU, step.slack })
			step.tell()
			w.talk(a, b, 2*confirmInterval)
			if got := a.expect(b, Direct).datagram; got != step.want {
				w.t.Errorf("%+v: datagrams have %d bytes", step, got)
			}
		}
	})
}

func TestProbesStayBelowANewLimit(t *testing.T) {
	m := pmtu{low: 1300, high: 1400}
	if got := m.begin(1200, time.Now()); !slices.Equal(got, []int{1200}) {
		t.Errorf("probes of %v", got)
	}
}
