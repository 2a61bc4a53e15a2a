package endpoint

import (
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/policy/balance"
)

func backendsAt(hosts ...byte) (list []*directory.Endpoint) {
	for _, h := range hosts {
		list = append(list, &directory.Endpoint{Addr: netip.AddrFrom4([4]byte{10, 0, 0, h})})
	}
	return list
}

func TestBalancer(t *testing.T) {
	b := newBalancer()
	web, now := vipPort{vip: netip.MustParseAddrPort("10.0.0.100:80")}, time.Now()
	// connect returns the backends that get the next connections, if broken answers none.
	connect := func(backends []*directory.Endpoint, count int, broken byte) (got []byte, failures int) {
		for range count {
			s := b.selectFor(web, backends)
			backend := s.next(now).Addr()
			for ; backend.As4()[3] == broken; failures++ {
				backend = s.next(now).Addr()
			}
			s.connected(backend, now)
			got = append(got, backend.As4()[3])
		}
		return got, failures
	}
	connect(backendsAt(1), 1, 0) // the start is random
	for _, step := range []struct {
		what     string
		after    time.Duration
		backends []byte
		broken   byte
		want     []byte
		failures int
	}{
		{"in turn", 0, []byte{1, 3, 5}, 0, []byte{3, 5, 1, 3}, 0},
		{"a change keeps the order", 0, []byte{1, 4, 5}, 0, []byte{4, 5, 1}, 0},
		{"a broken backend is tried once", 0, []byte{1, 4, 5}, 4, []byte{5, 1, 5, 1}, 1},
		{"it comes last", 0, []byte{4, 5}, 5, []byte{4}, 1},
		{"all return", balance.SkipTime, []byte{1, 4, 5}, 0, []byte{5, 1, 4}, 0},
	} {
		now = now.Add(step.after)
		got, failures := connect(backendsAt(step.backends...), len(step.want), step.broken)
		if !slices.Equal(got, step.want) || failures != step.failures {
			t.Errorf("%s: backends %v after %d failures, want %v after %d", step.what, got, failures, step.want, step.failures)
		}
	}
}

// On a slow line each connection also dials the second backend, but the first one wins.
func TestSpareDialKeepsRoundRobin(t *testing.T) {
	b, backends := newBalancer(), backendsAt(1, 2)
	web, now := vipPort{vip: netip.MustParseAddrPort("10.0.0.100:80")}, time.Now()
	var last netip.Addr
	for range 4 {
		s := b.selectFor(web, backends)
		first := s.next(now).Addr()
		s.next(now)
		s.connected(first, now)
		if first == last {
			t.Fatalf("%v gets two connections in a row", first)
		}
		last = first
	}
}

// A burst of connections finds every other backend silent.
func TestSecondTriesSpread(t *testing.T) {
	b, backends := newBalancer(), backendsAt(1, 2, 3, 4, 5, 6)
	web, now := vipPort{vip: netip.MustParseAddrPort("10.0.0.100:80")}, time.Now()
	var waiting []*selection
	for range backends {
		if s := b.selectFor(web, backends); s.next(now).Addr().As4()[3]%2 == 1 {
			waiting = append(waiting, s)
		}
	}
	var second []byte
	for _, s := range waiting {
		second = append(second, s.next(now).Addr().As4()[3])
	}
	if slices.Sort(second); !slices.Equal(second, []byte{2, 4, 6}) {
		t.Errorf("the second tries go to the backends %v, want one to each that answers", second)
	}
}

// During an outage of the guest's line each dial of a burst tries all backends. Afterwards the latest try wins.
func TestOutageSkipsNoBackend(t *testing.T) {
	b, backends := newBalancer(), backendsAt(1, 2, 3, 4, 5, 6, 7, 8, 9)
	web, now := vipPort{vip: netip.MustParseAddrPort("10.0.0.100:80")}, time.Now()
	latest := make(map[*selection]netip.Addr)
	for range backends {
		s := b.selectFor(web, backends)
		for range backends {
			latest[s] = s.next(now).Addr()
		}
	}
	now = now.Add(time.Second)
	for s, backend := range latest {
		s.connected(backend, now)
	}
	used := make(map[netip.AddrPort]bool)
	for range backends {
		used[b.selectFor(web, backends).next(now)] = true
	}
	if len(used) != len(backends) {
		t.Errorf("the next connections go to %v, want all backends", used)
	}
}

// An overloaded backend accepts some connections while others wait for it.
func TestSlowBackendIsSkipped(t *testing.T) {
	b, backends := newBalancer(), backendsAt(1, 2, 3)
	web, now := vipPort{vip: netip.MustParseAddrPort("10.0.0.100:80")}, time.Now()
	waiting := b.selectFor(web, backends)
	slow := waiting.next(now)
	for range backends {
		now = now.Add(10 * time.Millisecond)
		s := b.selectFor(web, backends)
		s.connected(s.next(now).Addr(), now)
	}
	waiting.connected(waiting.next(now).Addr(), now)
	for range backends {
		if to := b.selectFor(web, backends).next(now); to == slow {
			t.Errorf("a connection goes to %v, which has just missed its head start", to)
		}
	}
}
