package resolver

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"
)

const (
	companyAddr = "10.77.0.1"
	publicAddr  = "192.0.2.99"
)

// A virtualServer is a name server in virtual time. It returns its answer, or nil, and how long that takes.
type virtualServer func(network string, q *dns.Msg) (*dns.Msg, time.Duration)

// virtualClient returns a function that looks up an IPv4 address with the servers, and returns the brief answer and the
// time that it took.
func virtualClient(t *testing.T, options string, servers ...virtualServer) func(name string) (string, time.Duration) {
	var serving sync.WaitGroup
	scope := Scope{Options: strings.Fields(options)}
	for i := range servers {
		scope.Upstreams = append(scope.Upstreams, netip.AddrPortFrom(addr(outside), uint16(i)))
	}
	scope.Route = func(to netip.AddrPort) (netip.AddrPort, DialFunc) {
		return to, func(_ context.Context, network string, _ netip.AddrPort) (net.Conn, error) {
			near, far := net.Pipe()
			serving.Go(func() { servers[to.Port()].serve(network, far) })
			return near, nil
		}
	}
	c := New(Config{Store: world()}).client(scope)
	c.workers.ctx, c.workers.cancel = context.WithCancel(t.Context())
	t.Cleanup(func() { c.workers.stop(); serving.Wait() })
	return func(name string) (string, time.Duration) {
		began := time.Now()
		return brief(c.resolve(t.Context(), newQuery(dns.Fqdn(name), dns.TypeA))), time.Since(began)
	}
}

func (s virtualServer) serve(network string, conn net.Conn) {
	var answering sync.WaitGroup
	defer answering.Wait()
	framing := map[string]int{"tcp": 2}[network]
	for buf := make([]byte, maxQuery); ; {
		n, err := conn.Read(buf)
		q := new(dns.Msg)
		if err != nil || q.Unpack(buf[framing:n]) != nil {
			return
		}
		if answer, delay := s(network, q); answer != nil {
			wire, _ := answer.Pack()
			answering.Go(func() {
				time.Sleep(delay)
				conn.Write(append([]byte{0, byte(len(wire))}[:framing], wire...))
			})
		}
	}
}

func publicServer(_ string, q *dns.Msg) (*dns.Msg, time.Duration) { return answerA(q, publicAddr), 0 }

// companyServer answers after a delay. It is silent for names that begin with one of lame.
func companyServer(delay time.Duration, lame ...string) virtualServer {
	return func(_ string, q *dns.Msg) (*dns.Msg, time.Duration) {
		if slices.ContainsFunc(lame, func(name string) bool { return strings.HasPrefix(q.Question[0].Name, name) }) {
			return nil, 0
		}
		return answerA(q, companyAddr), delay
	}
}

func expectLookup(t *testing.T, lookUp func(string) (string, time.Duration), name, want string, within time.Duration) {
	t.Helper()
	if got, took := lookUp(name); !strings.HasSuffix(got, want) || took > within {
		t.Errorf("%s: %s after %v, want %s within %v", name, got, took, want, within)
	}
}

// The first server keeps its turn, and its whole timeout, whatever happens to another name.
func TestSlowNameIsNoDeadServer(t *testing.T) {
	for name, tc := range map[string]struct {
		lame   []string
		before string
	}{
		"its first question":             {[]string{"lame."}, ""},
		"it is silent for localhost too": {[]string{"lame.", "localhost."}, "wiki.corp.test"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				lookUp := virtualClient(t, "", companyServer(time.Second, tc.lame...), publicServer)
				if tc.before != "" {
					expectLookup(t, lookUp, tc.before, companyAddr, time.Second)
					time.Sleep(time.Minute)
				}
				expectLookup(t, lookUp, "lame.test", publicAddr, defaultTimeout)
				expectLookup(t, lookUp, "inner.corp.test", companyAddr, time.Second)
			})
		})
	}
}

// A dead server costs one timeout, not one for each question, and has its turn again as soon as it is back.
func TestDeadServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var roundTrip atomic.Int64 // 0: dead
		lookUp := virtualClient(t, "", func(_ string, q *dns.Msg) (*dns.Msg, time.Duration) {
			delay := time.Duration(roundTrip.Load())
			switch {
			case delay == 0:
				return nil, 0
			case q.Question[0].Name == "cold.corp.test.":
				delay += 3 * time.Second
			}
			return answerA(q, companyAddr), delay
		}, publicServer)
		for _, back := range []time.Duration{downWait / 2, 2 * downWait} {
			roundTrip.Store(0)
			time.Sleep(time.Minute)
			expectLookup(t, lookUp, "a.test", publicAddr, defaultTimeout)
			for range 3 {
				expectLookup(t, lookUp, "b.test", publicAddr, downWait)
				expectLookup(t, lookUp, "b.test.corp.test", publicAddr, 0)
				time.Sleep(time.Minute)
			}
			if roundTrip.Store(int64(back)); back > downWait {
				lookUp("c.test") // only its probe waits that long
				time.Sleep(back)
			}
			expectLookup(t, lookUp, "cold.corp.test", companyAddr, defaultTimeout)
		}
	})
}

// While a laptop is offline, all its servers are down. Afterwards their order holds.
func TestAllServersDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var online atomic.Bool
		whenOnline := func(s virtualServer) virtualServer {
			return func(network string, q *dns.Msg) (*dns.Msg, time.Duration) {
				if !online.Load() {
					return nil, 0
				}
				return s(network, q)
			}
		}
		lookUp := virtualClient(t, "", whenOnline(companyServer(time.Second)), whenOnline(publicServer))
		expectLookup(t, lookUp, "a.test", "SERVFAIL", 2*defaultTimeout)
		online.Store(true)
		expectLookup(t, lookUp, "a.test", companyAddr, time.Second)
	})
}

func TestOptions(t *testing.T) {
	onlyTCP := func(network string, q *dns.Msg) (*dns.Msg, time.Duration) {
		return map[string]*dns.Msg{"tcp": answerA(q, companyAddr)}[network], 0
	}
	referring := func(_ string, q *dns.Msg) (*dns.Msg, time.Duration) { return new(dns.Msg).SetReply(q), 0 }
	for _, tc := range []struct {
		options string
		first   virtualServer
		want    string
		within  time.Duration
	}{
		{"", companyServer(4500 * time.Millisecond), companyAddr, defaultTimeout},
		{"timeout:15", companyServer(14 * time.Second), companyAddr, 14 * time.Second},
		{"timeout:1", companyServer(2 * time.Second), publicAddr, time.Second},
		{"timeout:0", companyServer(time.Second / 2), companyAddr, time.Second},
		{"timeout:999", companyServer(time.Minute), publicAddr, maxTimeout},
		{"use-vc", onlyTCP, companyAddr, 0},
		{"", onlyTCP, publicAddr, defaultTimeout},
		{"", referring, publicAddr, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			t.Log(tc.options)
			expectLookup(t, virtualClient(t, tc.options, tc.first, publicServer), "a.test", tc.want, tc.within)
		})
	}
	synctest.Test(t, func(t *testing.T) {
		lookUp, seen := virtualClient(t, "rotate", companyServer(0), publicServer), make(map[string]bool)
		for range 64 {
			got, _ := lookUp("a.test")
			seen[got] = true
		}
		if len(seen) != 2 {
			t.Errorf("with rotate the answers are %v", seen)
		}
	})
}

// A server that works through a burst gets no question twice, or it would fall further behind.
func TestBurstIsNotRepeated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const burst, each = 400, 10 * time.Millisecond
		var asked atomic.Int64
		lookUp := virtualClient(t, "", func(_ string, q *dns.Msg) (*dns.Msg, time.Duration) {
			return answerA(q, companyAddr), time.Duration(asked.Add(1)) * each
		})
		var asking sync.WaitGroup
		for range burst {
			asking.Go(func() { expectLookup(t, lookUp, "a.test", companyAddr, defaultTimeout) })
			time.Sleep(time.Microsecond)
		}
		if asking.Wait(); asked.Load() != burst {
			t.Errorf("%d lookups made %d queries", burst, asked.Load())
		}
	})
}

func TestShortageAsksNoOtherServer(t *testing.T) {
	second := upstream(t, func(q *dns.Msg) *dns.Msg { return answerA(q, publicAddr) })
	scope := Scope{Upstreams: []netip.AddrPort{netip.AddrPortFrom(addr(outside), dnsPort), second.addr}}
	scope.Route = func(to netip.AddrPort) (netip.AddrPort, DialFunc) {
		if to == second.addr {
			return to, nil
		}
		return to, func(context.Context, string, netip.AddrPort) (net.Conn, error) { return nil, syscall.EMFILE }
	}
	if got := brief(exchange(t, "udp", serve(t, New(Config{Store: world()}), scope), question("a.test", dns.TypeA))); got != "SERVFAIL" {
		t.Errorf("got %s", got)
	}
}

// A client's own servers replace the host's.
func TestScopeUpstreams(t *testing.T) {
	scope := Scope{Route: func(to netip.AddrPort) (netip.AddrPort, DialFunc) {
		if to.Port() == 1 {
			return netip.AddrPort{}, nil
		}
		return netip.AddrPortFrom(to.Addr(), to.Port()+100), nil
	}}
	for _, a := range []string{"192.0.2.1:1", "127.0.0.11:53", "127.0.0.1:53", "0.0.0.0:53", "192.0.2.2:53", "192.0.2.3:53"} {
		scope.Upstreams = append(scope.Upstreams, netip.MustParseAddrPort(a))
	}
	limited := scope
	limited.Guard = new(listGuard)
	for want, scope := range map[string]Scope{"127.0.0.1:153 0.0.0.0:153 192.0.2.2:153": scope, "192.0.2.2:153 192.0.2.3:153": limited} {
		c := New(Config{Upstreams: func() []netip.AddrPort { return []netip.AddrPort{defaultServer} }}).client(scope)
		var got []string
		for _, ns := range c.nameServers(c.options()) {
			if got = append(got, ns.addr.String()); ns.health != c.s.health.of(ns.addr) {
				t.Errorf("each client has to find out for itself that %s is down", ns.addr)
			}
		}
		if strings.Join(got, " ") != want {
			t.Errorf("the servers are %v, want %s", got, want)
		}
	}
}

func TestHealthTableIsLimited(t *testing.T) {
	var table healthTable
	for port := range uint16(2 * maxHealthRecords) {
		table.of(netip.AddrPortFrom(addr(outside), port))
	}
	if len(table.servers) > maxHealthRecords {
		t.Errorf("%d records", len(table.servers))
	}
}
