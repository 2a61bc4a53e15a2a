package nattraversal

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"
)

// A member must not aim a node's pings at its loopback, a group or a privileged port.
func TestCandidatesAreOrdinaryAddresses(t *testing.T) {
	var b []byte
	for _, c := range []string{"127.0.0.1:4789", "[::1]:4789", "224.0.0.1:4789", "192.0.2.1:1023", "192.0.2.1:1024"} {
		b = appendAddrPort(b, netip.MustParseAddrPort(c))
	}
	if got := parseCandidates(b); !slices.Equal(got, []netip.AddrPort{netip.MustParseAddrPort("192.0.2.1:1024")}) {
		t.Errorf("candidates %v", got)
	}
}

func TestOwnCandidates(t *testing.T) {
	n := New(Config{Data: netip.MustParseAddrPort("0.0.0.0:4789")})
	local := []netip.Addr{netip.MustParseAddr("10.0.0.1")}
	n.SetLocalAddrs(local)
	n.SetMapped(netip.MustParseAddrPort("192.0.2.1:5000"))
	server := &peer{vtep: netip.MustParseAddr("192.0.2.9")}
	for _, port := range []uint16{1, 2, 3, 4, 4} {
		n.learnReflexive(server, netip.AddrPortFrom(netip.MustParseAddr("192.0.2.1"), port), time.Now())
	}
	if got := fmt.Sprint(n.Candidates()); got != "[10.0.0.1:4789 192.0.2.1:5000 192.0.2.1:4 192.0.2.1:3 192.0.2.1:2]" {
		t.Errorf("the candidates are %s", got)
	}
	n.NetworkChanged()
	n.SetLocalAddrs(slices.Repeat(local, 2*maxCandidates))
	if got := n.Candidates(); len(got) != maxCandidates || got[len(got)-1].Port() != 5000 {
		t.Errorf("with many local addresses on a new network, the candidates are %v", got)
	}
}

func TestSwitchNamesTheDataPort(t *testing.T) {
	n, local := New(Config{}), netip.MustParseAddrPort(home)
	n.Connect(simSwitch{&simNode{local: local}}, nil)
	if got := n.Candidates(); !slices.Equal(got, []netip.AddrPort{local}) {
		t.Errorf("the candidates are %v", got)
	}
}

func TestNewCandidatesAreSentDuringASearch(t *testing.T) {
	simulate(t, func(w *world, _ *simNode) {
		alice, bob := w.homes()
		w.do(func() { bob.offline = true })
		w.talk(alice, bob, 1500*time.Millisecond)
		for _, change := range []func(){
			func() { alice.SetMapped(netip.AddrPortFrom(alice.public, 5000)) },
			func() { alice.SetLocalAddrs([]netip.Addr{alice.local.Addr()}) },
		} {
			alice.sends(kindCandidates, 1, 1, change)
			alice.sends(kindCandidates, 0, 0, change)
		}
	})
}

func TestOnlySilentRoutesMakeRoom(t *testing.T) {
	p, now := new(peer), time.Now()
	at := func(port uint16) *route {
		return p.route(netip.AddrPortFrom(netip.MustParseAddr("192.0.2.1"), port), now)
	}
	for port := range uint16(maxRoutes) {
		at(port).lastAnswer = now
	}
	silent := at(3)
	if at(100) != nil {
		t.Error("a route that works was displaced")
	}
	silent.lastAnswer = time.Time{}
	if at(100) == nil || slices.Contains(p.routes, silent) {
		t.Error("a silent route was not displaced")
	}
}

func TestOnlyAMuchFasterRouteTakesOver(t *testing.T) {
	const ms = time.Millisecond
	now := time.Now()
	measured := func(rtts ...time.Duration) *route {
		r := new(route)
		for _, rtt := range rtts {
			r.answered(ping{sent: now.Add(-rtt)}, now)
		}
		return r
	}
	current := measured(50*ms, 20*ms, 100*ms)
	if current.rtt != 30*ms {
		t.Errorf("the smoothed round trip is %v", current.rtt)
	}
	for rtt, stays := range map[time.Duration]bool{25 * ms: true, 15 * ms: false} {
		p := &peer{current: current, routes: []*route{current, measured(rtt)}}
		if got := p.best(false, now) == current; got != stays {
			t.Errorf("beside a route of %v the current one stays: %t", rtt, got)
		}
	}
}

func TestFewAnchors(t *testing.T) {
	simulate(t, func(w *world, _ *simNode) {
		for i := 2; i <= 6; i++ {
			w.add(fmt.Sprint("198.51.100.", i), "")
		}
		alice := w.add("198.51.100.11", home)
		w.do(func() { alice.noRelay = true }) // or its path would be measured too
		expect := func(measured ...int) {
			w.t.Helper()
			time.Sleep(time.Minute)
			for i, n := range w.nodes[:6] {
				if path := alice.Paths()[n.self]; (path.State == Direct) != slices.Contains(measured, i) {
					w.t.Errorf("the path to node %d is %v; want only %v measured", i, path.State, measured)
				}
			}
		}
		expect(0, 1)
		hints := make(map[netip.Addr][]netip.Addr)
		for _, n := range w.nodes[2:6] {
			hints[n.self] = nil
		}
		alice.SetHints(hints)
		alice.NetworkChanged()
		expect(2, 3, 4)
		alice.SetHints(nil) // the present anchors are preferred
		alice.NetworkChanged()
		expect(2, 3)
	})
}

func TestSiteIsToldOncePerNetwork(t *testing.T) {
	simulate(t, func(w *world, _ *simNode) {
		alice, _ := w.homes()
		alice.sends(kindSite, 0, 0, alice.PathsChanged)
		alice.sends(kindSite, 1, 1, func() { w.add("198.51.100.13", home) })
		alice.sends(kindSite, 2, 2, func() {
			alice.NetworkChanged()
			time.Sleep(time.Minute)
		})
	})
}
