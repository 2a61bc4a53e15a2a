package netstack

import (
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ovnd/ovnd/internal/model/directory"
)

// serviceOf returns a snapshot of one service with backends at 10.0.0.<host>.
func serviceOf(version uint64, hosts ...byte) *directory.Snapshot {
	return withDraining(version, hosts, nil)
}

func withDraining(version uint64, hosts, draining []byte) *directory.Snapshot {
	snap := &directory.Snapshot{Version: version}
	for _, host := range slices.Concat(hosts, draining) {
		ep := &directory.Endpoint{
			ID: fmt.Sprint("ep", host), Addr: netip.AddrFrom4([4]byte{10, 0, 0, host}),
			ServiceID: "id", ServiceName: "web", VIP: netip.MustParseAddr("10.0.1.1"),
			Disabled: slices.Contains(draining, host),
		}
		snap.Endpoints = snap.Endpoints.With(ep.Addr, ep)
	}
	snap.Services, snap.VIPs = directory.Services(snap.Endpoints)
	return snap
}

// nextHost returns the last byte of the next backend for port 80.
func nextHost(t *testing.T, ts *backendTable) byte {
	t.Helper()
	b, addr, ok := ts.byID("id").selectFor(directory.TCP, 80, netip.Addr{}).next()
	if !ok || addr.Addr() != b.addr || addr.Port() != 80 {
		t.Fatalf("next returned %v, %v, %v", b, addr, ok)
	}
	return addr.Addr().As4()[3]
}

func TestRoundRobinIsExactUnderConcurrency(t *testing.T) {
	ts := newBackendTable()
	ts.update(serviceOf(1, 1, 2, 3, 4, 5))
	counts := make([]map[netip.Addr]int, 64)
	var all sync.WaitGroup
	for i := range counts {
		counts[i] = make(map[netip.Addr]int)
		all.Go(func() {
			for range 500 + i%2 {
				b, _, ok := ts.byVIP(netip.MustParseAddr("10.0.1.1")).selectFor(directory.TCP, 80, netip.Addr{}).next()
				if !ok {
					t.Error("next returned no backend")
					return
				}
				counts[i][b.addr]++
				b.opened()
				b.closed()
			}
		})
	}
	all.Wait()
	sum := make(map[netip.Addr]int)
	for _, c := range counts {
		for a, n := range c {
			sum[a] += n
		}
	}
	const total = 64*500 + 32
	for _, b := range ts.stats()[0].Backends {
		if n := sum[b.Addr]; n != total/5 && n != total/5+1 {
			t.Errorf("%s got %d of %d turns, want a fifth", b.Addr, n, total)
		}
		if int(b.Connections) != sum[b.Addr] || b.Active != 0 {
			t.Errorf("%s: counters %+v, want all connections and none active", b.Addr, b)
		}
	}
}

// TestRoundRobinWhileBackendsChange: a backend that stays is neither skipped nor
// selected twice in a row.
func TestRoundRobinWhileBackendsChange(t *testing.T) {
	ts := newBackendTable()
	ts.update(serviceOf(1, 10, 20, 30))
	for nextHost(t, ts) != 20 {
		continue
	}
	ts.update(serviceOf(2, 10, 25, 30)) // 20, which had the last turn, is replaced
	for _, want := range []byte{25, 30, 10, 25} {
		if got := nextHost(t, ts); got != want {
			t.Fatalf("selected %d, want %d", got, want)
		}
	}
	ts.update(serviceOf(3, 5, 10, 15, 30))
	for _, want := range []byte{30, 5, 10, 15, 30} {
		if got := nextHost(t, ts); got != want {
			t.Fatalf("selected %d, want %d", got, want)
		}
	}
	ts.update(withDraining(4, []byte{5, 15}, []byte{10}))
	for _, want := range []byte{5, 15, 5} {
		if got := nextHost(t, ts); got != want {
			t.Fatalf("selected %d, want %d", got, want)
		}
	}
	ts.update(serviceOf(2, 99)) // an old snapshot that arrives late
	if got := nextHost(t, ts); got != 15 {
		t.Fatalf("selected %d after an old snapshot, want 15", got)
	}
}

func TestAttemptTriesEachOnce(t *testing.T) {
	ts := newBackendTable()
	ts.update(serviceOf(1, 1, 2, 3))
	a := ts.byID("id").selectFor(directory.TCP, 80, netip.Addr{})
	seen := make(map[*backend]bool)
	for b, _, ok := a.next(); ok; b, _, ok = a.next() {
		if seen[b] {
			t.Fatalf("%s was selected twice in one attempt", b.addr)
		}
		seen[b] = true
	}
	if len(seen) != 3 {
		t.Errorf("%d of 3 backends were selected", len(seen))
	}
	ts.update(withDraining(2, nil, []byte{1, 2, 3}))
	if _, _, ok := ts.byID("id").selectFor(directory.TCP, 80, netip.Addr{}).next(); ok {
		t.Error("a draining backend was selected")
	}
	if ts.byID("id").isReady() {
		t.Error("isReady = true with draining backends only")
	}
}

// A refused datagram is not sent again. If its flow took the turn of the next backend, all clients that ask only once
// would meet the closed port.
func TestMovedFlowsHaveTurnsOfTheirOwn(t *testing.T) {
	const flows, closed = 60, 1
	for want, hosts := range map[string][]byte{
		"map[1:30 2:30] map[2:30]":           {1, 2},
		"map[1:20 2:20 3:20] map[2:10 3:10]": {1, 2, 3},
	} {
		ts := newBackendTable()
		ts.update(serviceOf(1, hosts...))
		began, moved := make(map[byte]int), make(map[byte]int)
		for range flows {
			a := ts.byID("id").selectFor(directory.UDP, 53, netip.Addr{})
			b, _, _ := a.next()
			host := b.addr.As4()[3]
			if began[host]++; host == closed {
				b, _, _ = a.next()
				moved[b.addr.As4()[3]]++
			}
		}
		prints(t, "new and moved flows of each backend", want, began, moved)
	}
}

// Each round robin begins at a random backend. In some orders each moved flow would meet the other closed port.
func TestMovedFlowsAvoidClosedPorts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for range 20 {
			ts := newBackendTable()
			ts.update(serviceOf(1, 1, 2, 3, 4))
			for flow := range 12 {
				for _, b := range ts.byID("id").ready {
					b.failed(false) // at another port, which says nothing about this one
				}
				a, refusals := ts.byID("id").selectFor(directory.UDP, 53, netip.Addr{}), 0
				for b, _, _ := a.next(); b.addr.As4()[3]%2 == 1; b, _, _ = a.next() {
					b.failed(false)
					refusals++
				}
				if flow >= 4 && refusals > 1 { // by then each backend has had a flow
					t.Fatalf("flow %d was refused %d times", flow, refusals)
				}
				time.Sleep(time.Second)
			}
		}
	})
}

func TestPortsHaveTurnsOfTheirOwn(t *testing.T) {
	ts := newBackendTable()
	ts.update(serviceOf(1, 1, 2, 3, 4))
	s := ts.byID("id")
	last := func(key portKind) netip.Addr {
		s.mu.Lock()
		defer s.mu.Unlock()
		return s.ports.Cursor(key).Last
	}
	b, _, _ := s.selectFor(directory.TCP, 80, netip.Addr{}).next()
	for range 3 {
		s.selectFor(directory.TCP, 443, netip.Addr{}).next()
		s.selectFor(directory.UDP, 80, netip.Addr{}).next()
	}
	if last(portKind{protocol: directory.TCP, port: 80}) != b.addr {
		t.Error("a turn at one port affected another port")
	}
	for port := range uint16(1000) { // like a port scan
		s.selectFor(directory.TCP, port, netip.Addr{}).next()
		s.selectFor(directory.TCP, 443, netip.Addr{}).next()
	}
	if last(portKind{protocol: directory.TCP, port: 1000 - maxRoundRobins}).IsValid() {
		t.Error("round robin state for more ports than the limit")
	}
	if !last(portKind{protocol: directory.TCP, port: 443}).IsValid() {
		t.Error("round robin state of a port in use was removed")
	}
}

// TestPublishedTargets: during an update each backend is reached at its own target
// port. Backends that do not publish the port are skipped.
func TestPublishedTargets(t *testing.T) {
	snap := serviceOf(1, 1, 2, 3)
	for addr, ep := range snap.Endpoints.All() {
		switch addr.As4()[3] {
		case 1:
			ep.Ports = []directory.Port{{Target: 80, Published: 8080}}
		case 2:
			ep.Ports = []directory.Port{{Target: 81, Published: 8080}}
		}
	}
	snap.Services, snap.VIPs = directory.Services(snap.Endpoints)
	ts := newBackendTable()
	ts.update(snap)
	got := make(map[netip.AddrPort]int)
	for range 4 {
		_, addr, ok := ts.byID("id").selectPublished(directory.Port{Published: 8080}, netip.Addr{}).next()
		if !ok {
			t.Fatal("next returned no backend")
		}
		got[addr]++
	}
	if len(got) != 2 || got[netip.MustParseAddrPort("10.0.0.1:80")] != 2 || got[netip.MustParseAddrPort("10.0.0.2:81")] != 2 {
		t.Errorf("selected addresses %v, want each twice", got)
	}
}

func TestBackendsKeepTheirCounters(t *testing.T) {
	ts := newBackendTable()
	ts.update(serviceOf(1, 1, 2))
	b, _, _ := ts.byID("id").selectFor(directory.TCP, 80, netip.Addr{}).next()
	b.opened()
	ts.update(withDraining(2, []byte{3}, []byte{1, 2}))
	for _, st := range ts.stats()[0].Backends {
		if st.Addr == b.addr && (st.Active != 1 || !st.Draining) {
			t.Errorf("counters of the draining backend %+v, want 1 active connection", st)
		}
	}
	if !b.serving.Load() {
		t.Error("draining backend does not count as serving")
	}
	ts.update(serviceOf(3, 3))
	if b.serving.Load() {
		t.Error("removed backend counts as serving")
	}
	c, _, _ := ts.byID("id").selectFor(directory.TCP, 80, netip.Addr{}).next()
	ts.update(serviceOf(4)) // without the service
	if c.serving.Load() || ts.byID("id") != nil || ts.byVIP(netip.MustParseAddr("10.0.1.1")).isReady() {
		t.Error("backend of a removed service counts as serving")
	}
}

// TestUnresponsiveBackends: a backend that did not answer is skipped while others
// answer, until one connection finds that it answers again.
func TestUnresponsiveBackends(t *testing.T) {
	ts := newBackendTable()
	ts.update(serviceOf(1, 1, 2))
	s := ts.byID("id")
	turn := func() *backend {
		t.Helper()
		b, _, ok := s.selectFor(directory.TCP, 80, netip.Addr{}).next()
		if !ok {
			t.Fatal("next returned no backend")
		}
		return b
	}
	silent := turn()
	silent.failed(true)
	for range 4 {
		if turn() == silent {
			t.Fatal("unresponsive backend was selected")
		}
	}
	other := turn()
	other.failed(true)
	if a, b := turn(), turn(); a == b {
		t.Error("all backends are unresponsive and do not alternate")
	}
	other.answered(0)
	silent.unresponsive.Store(1) // long ago
	asked := 0
	for range 6 {
		if turn() == silent {
			asked++
		}
	}
	if asked != 1 {
		t.Errorf("%d attempts selected the unresponsive backend, want 1", asked)
	}
	silent.answered(0)
	if a, b := turn(), turn(); a == b {
		t.Error("backend answers again, but is not selected")
	}
	silent.failed(true) // although it answers others
	if a, b := turn(), turn(); a == b {
		t.Error("backend that just answered is skipped")
	}
	a, refused := s.selectFor(directory.TCP, 80, netip.Addr{}), turn()
	refused.failed(false)
	if x, _, _ := a.next(); x == refused {
		t.Error("the turn was lost")
	}
	if x, _, _ := a.next(); x != refused {
		t.Error("backend that refused is skipped like an unresponsive one")
	}
}

// TestOwnBackend: if a client would reach itself, the turn is left for the next
// client.
func TestOwnBackend(t *testing.T) {
	ts := newBackendTable()
	ts.update(serviceOf(1, 1, 2, 3))
	s := ts.byID("id")
	b, _, _ := s.selectFor(directory.TCP, 80, netip.Addr{}).next()
	own := ts.byID("id").ready[(slices.Index(s.ready, b)+1)%3]
	for range 3 {
		if x, _, isOwn := s.selectFor(directory.TCP, 80, netip.Addr{}).nextFor(own.addr); x != nil || !isOwn {
			t.Fatalf("nextFor returned %v, %v, want no backend and isOwn", x, isOwn)
		}
	}
	if x, _, _ := s.selectFor(directory.TCP, 80, netip.Addr{}).next(); x != own {
		t.Errorf("the turn of %s went to %s", own.addr, x.addr)
	}
}

// The first handshake gives a backend's round trip. Each later one moves it by an eighth.
func TestRoundTripIsSmoothed(t *testing.T) {
	var b backend
	for _, step := range [][2]time.Duration{{0, 0}, {80, 80}, {160, 90}, {0, 90}} {
		b.answered(step[0])
		if got := time.Duration(b.roundTrip.Load()); got != step[1] {
			t.Errorf("after a handshake of %v the round trip is %v, want %v", step[0], got, step[1])
		}
	}
}

// A task that may not listen yet is the last resort of a TCP connection. It gets no UDP flow, and is not shown as a backend.
func TestStartingTaskIsTriedLast(t *testing.T) {
	for _, ready := range [][]byte{nil, {1, 3}} {
		snap := serviceOf(1, ready...)
		ep := *serviceOf(1, 2).Endpoints.At(netip.MustParseAddr("10.0.0.2"))
		ep.Pending, ep.PendingProtocols = true, directory.Only(directory.TCP)|directory.Only(directory.UDP)
		snap.Services, snap.VIPs = directory.Services(snap.Endpoints.With(ep.Addr, &ep))
		ts := newBackendTable()
		ts.update(snap)
		for _, protocol := range slices.Repeat([]directory.Protocol{directory.TCP, directory.UDP}, 3) {
			var tried []netip.Addr
			a := ts.byVIP(ep.VIP).selectFor(protocol, 80, netip.Addr{})
			for b, _, ok := a.next(); ok; b, _, ok = a.next() {
				tried = append(tried, b.addr)
			}
			if want := map[directory.Protocol]int{directory.TCP: len(ready), directory.UDP: -1}[protocol]; slices.Index(tried, ep.Addr) != want {
				t.Errorf("%s tries %v, want the starting task at index %d", protocol, tried, want)
			}
		}
		if shown := ts.stats()[0].Backends; len(shown) != len(ready) {
			t.Errorf("the statistics show %+v", shown)
		}
	}
}
