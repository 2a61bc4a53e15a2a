package portmap

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

func TestMain(m *testing.M) {
	if protocol := os.Getenv(protocolEnv); protocol != "" {
		beAtHome(protocol)
		return
	}
	lab.Main(loopback{m})
}

// loopback runs the tests in the lab's first namespace, which has no way out.
type loopback struct{ *testing.M }

func (m loopback) Run() int {
	lo, err := netlink.LinkByName("lo")
	if err == nil {
		err = netlink.LinkSetUp(lo)
	}
	if err != nil {
		panic(err)
	}
	// Finalizers would close forgotten sockets, so only fuzzing should reach a collection.
	debug.SetGCPercent(-1)
	debug.SetMemoryLimit(256 << 20)
	before := openSockets()
	code := m.M.Run()
	if code == 0 && !eventually.Within(time.Minute).Holds(func() bool { return openSockets() <= before }) {
		fmt.Println("the tests leave", openSockets()-before, "sockets open")
		return 1
	}
	return code
}

func openSockets() (n int) {
	fds, _ := filepath.Glob("/proc/self/fd/*")
	for _, fd := range fds {
		if to, _ := os.Readlink(fd); strings.HasPrefix(to, "socket:") {
			n++
		}
	}
	return n
}

var here = netip.MustParseAddrPort("127.0.0.1:4789")

// start runs a keeper for the router. Its events are "+external by" and "-external by".
func start(t *testing.T, r *fakeRouter, change ...func(*keeper)) (events <-chan string, stop func()) {
	t.Helper()
	ch := make(chan string, 16)
	k := newKeeper(Config{Internal: here, Gateway: r.addr, Changed: func(m Mapping, ok bool) {
		sign := "-"
		if ok {
			sign = "+"
		}
		ch <- fmt.Sprintf("%s%v %s", sign, m.External, m.By)
	}})
	k.check, k.firstRetry = 20*time.Millisecond, 20*time.Millisecond
	for _, f := range change {
		f(k)
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() {
		k.run(ctx)
		close(done)
	}()
	stop = func() {
		cancel()
		<-done
	}
	t.Cleanup(stop)
	return ch, stop
}

func expect(t *testing.T, events <-chan string, want string) {
	t.Helper()
	select {
	case got := <-events:
		if got != want {
			t.Fatalf("event %q, want %q", got, want)
		}
	case <-time.After(20 * time.Second):
		t.Fatalf("no event, want %q", want)
	}
}

// TestProtocols checks that the best protocol that works maps the port and removes the mapping at the end.
func TestProtocols(t *testing.T) {
	for i, tc := range []struct {
		speaks, refuses string
		lost            int
		by              string
	}{
		{speaks: "PCP", by: "PCP"},
		{speaks: "NAT-PMP", by: "NAT-PMP"},
		{speaks: "UPnP", by: "UPnP"},
		{speaks: "PCP NAT-PMP UPnP", by: "PCP"},
		{speaks: "PCP NAT-PMP UPnP", refuses: "PCP", by: "NAT-PMP"},
		{speaks: "PCP", lost: 4, by: "PCP"},
		{speaks: "UPnP", lost: 6, by: "UPnP"},
	} {
		t.Run(fmt.Sprintf("%s without %s, %d lost", tc.speaks, tc.refuses, tc.lost), func(t *testing.T) {
			t.Parallel()
			r := newRouter(t, byte(10+i), tc.speaks)
			r.mu.Lock()
			r.refuses, r.lost = tc.refuses, tc.lost
			r.ports[here.Port()] = "UPnP 127.0.0.2:4789" // another node at the same home
			r.mu.Unlock()
			events, stop := start(t, r)
			first := <-events
			port := netip.MustParseAddrPort(strings.Fields(first[1:])[0]).Port()
			if want := fmt.Sprintf("+198.51.100.7:%d %s", port, tc.by); first != want || port == here.Port() {
				t.Errorf("%s, want another port than %d by %s", first, here.Port(), tc.by)
			}
			if got, want := r.mapped(), fmt.Sprintf("%d←%s %s", port, tc.by, here); !strings.Contains(got, want) {
				t.Errorf("the router maps %s, want %s", got, want)
			}
			stop()
			expect(t, events, "-"+first[1:])
			if got := r.mapped(); got != "4789←UPnP 127.0.0.2:4789" {
				t.Errorf("after the end the router maps %s", got)
			}
		})
	}
}

// TestRestart checks that a router that has lost the mapping gets it again, by each protocol.
func TestRestart(t *testing.T) {
	for i, by := range []string{"PCP", "NAT-PMP", "UPnP"} {
		t.Run(by, func(t *testing.T) {
			t.Parallel()
			r := newRouter(t, byte(30+i), by)
			events, _ := start(t, r)
			expect(t, events, "+198.51.100.7:4789 "+by)
			r.restart("198.51.100.8")
			expect(t, events, "+198.51.100.8:4789 "+by)
			if got, want := r.mapped(), "4789←"+by+" 127.0.0.1:4789"; got != want {
				t.Errorf("the router maps %s, want %s", got, want)
			}
		})
	}
}

// TestSleep checks that a mapping whose lease ended while the machine slept is made again at once.
func TestSleep(t *testing.T) {
	t.Parallel()
	r := newRouter(t, 40, "PCP")
	var slept atomic.Int64
	woken := make(chan struct{})
	events, _ := start(t, r, func(k *keeper) {
		k.routes = 20 * time.Millisecond
		k.now = func() time.Time { return wallClock().Add(time.Duration(slept.Load())) }
		report := k.cfg.Changed
		k.cfg.Changed = func(m Mapping, ok bool) {
			report(m, ok)
			<-woken // the machine sleeps at the earliest moment: before the keeper waits
		}
	})
	expect(t, events, "+198.51.100.7:4789 PCP")
	r.mu.Lock()
	clear(r.ports)
	r.external = netip.MustParseAddr("198.51.100.8")
	r.mu.Unlock()
	slept.Store(int64(wantedLease))
	close(woken)
	expect(t, events, "+198.51.100.8:4789 PCP")
}

// TestBadConfig checks that errors name the field.
func TestBadConfig(t *testing.T) {
	for _, tc := range []struct{ internal, gateway, field string }{
		{"[::1]:4789", "", "Internal"},
		{"127.0.0.1:0", "", "Internal"},
		{"127.0.0.1:4789", "::1", "Gateway"},
		{"127.0.0.1:4789", "239.255.255.250", "Gateway"},
	} {
		cfg := Config{Internal: netip.MustParseAddrPort(tc.internal)}
		if tc.gateway != "" {
			cfg.Gateway = netip.MustParseAddr(tc.gateway)
		}
		if err := Run(t.Context(), cfg); err == nil || !strings.Contains(err.Error(), tc.field) {
			t.Errorf("%+v: error %v, want one about %s", tc, err, tc.field)
		}
	}
	if err := Run(t.Context(), Config{}); err == nil {
		t.Error("no error for an empty Config")
	}
}

func TestProbeAndRun(t *testing.T) {
	t.Parallel()
	r := newRouter(t, 41, "NAT-PMP UPnP")
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var events []bool
	cfg := Config{Internal: here, Gateway: r.addr, Changed: func(_ Mapping, ok bool) { events = append(events, ok); cancel() }}
	if gateway, by, err := Probe(ctx, cfg); gateway != r.addr || fmt.Sprint(by) != "[NAT-PMP UPnP]" || r.mapped() != "" {
		t.Errorf("%v speaks %v and maps %q; %v", gateway, by, r.mapped(), err)
	}
	if err := Run(ctx, cfg); err != nil || !slices.Equal(events, []bool{true, false}) {
		t.Errorf("the events are %v; %v", events, err)
	}
	if _, _, err := Probe(ctx, Config{}); err == nil || Release(ctx, Config{}) == nil {
		t.Error("no error for an empty Config")
	}
	if _, _, err := Probe(ctx, Config{Internal: here}); fmt.Sprint(err) != "no default gateway" {
		t.Errorf("without routes: %v", err)
	}
}

func wantError(t *testing.T, err error, text string) {
	t.Helper()
	if !strings.Contains(fmt.Sprint(err), text) {
		t.Errorf("error %v, want one with %q", err, text)
	}
}

// A check passes until the router changes, and each request fails if the router cannot be asked.
func TestChecks(t *testing.T) {
	t.Parallel()
	for i, by := range []string{"PCP", "NAT-PMP", "UPnP"} {
		r := newRouter(t, byte(42+i), by)
		k := newKeeper(Config{})
		m := k.mappers(path{r.addr, here.Addr(), here.Port()})[i]
		_, l, err := mapFirst(t.Context(), []mapper{m}, 0, 5000)
		if err != nil || l != (lease{netip.MustParseAddrPort("198.51.100.7:5000"), wantedLease}) {
			t.Fatalf("%s: %+v, %v", by, l, err)
		}
		if err := m.check(t.Context(), l.external); err != nil {
			t.Errorf("%s: %v", by, err)
		}
		if by != "PCP" {
			wantError(t, m.check(t.Context(), netip.MustParseAddrPort("198.51.100.8:5000")), errOtherAddress.Error())
		}
		r.restart("198.51.100.7")
		r.mu.Lock()
		r.ports[5000] = "UPnP 127.0.0.2:1"
		r.mu.Unlock()
		wantError(t, m.check(t.Context(), l.external), []string{"restarted", "restarted", "leads to 127.0.0.2:1"}[i])

		ended, cancel := context.WithCancel(t.Context())
		cancel()
		_, err = m.mapPort(ended, 5000)
		wantError(t, err, "canceled")
		wantError(t, m.check(ended, l.external), "canceled")
		lost := path{r.addr, netip.MustParseAddr("192.0.2.1"), here.Port()} // the machine no longer has this address
		wantError(t, k.mappers(lost)[i].probe(t.Context()), "bind")
	}
}

// Answers to other requests are skipped, and refusals are put into words.
func TestControlAnswers(t *testing.T) {
	t.Parallel()
	pcpAnswer := func(op, result byte, size int) []byte {
		b := new(pcp).mapRequest(0, 0)
		b[1], b[3] = op|pcpAnswerFlag, result
		return b[:size]
	}
	for i, c := range []struct {
		mapper  int
		answers [][]byte
		want    string
	}{
		{0, [][]byte{{2}, pcpAnswer(pcpAnnounce, 2, pcpHeader), pcpAnswer(pcpMap, 8, pcpMapMessage)}, "refused: no resources"},
		{0, [][]byte{pcpAnswer(pcpMap, 99, pcpMapMessage)}, "refused: result code 99"},
		{1, [][]byte{{0}, {0, 0x81, 0, 0, 0, 0, 0, 0}, {0, 0x80, 0, 2, 0, 0, 0, 0}, {0, 0x81, 0, 4, 0, 0, 0, 0}}, "refused: no resources"},
		{1, [][]byte{{0, 0x81, 0, 99, 0, 0, 0, 0}}, "refused: result code 99"},
		{1, [][]byte{pcpAnswer(pcpMap, 1, pcpHeader)}, "does not speak NAT-PMP"},
		{0, nil, "connection refused"},
	} {
		p := path{gateway: netip.AddrFrom4([4]byte{127, 53, 0, byte(70 + i)}), local: here.Addr()}
		conn, err := net.ListenPacket("udp4", netip.AddrPortFrom(p.gateway, controlPort).String())
		if err != nil {
			t.Fatal(err)
		}
		go func() {
			_, from, _ := conn.ReadFrom(make([]byte, maxAnswer))
			for _, b := range c.answers {
				conn.WriteTo(b, from)
			}
		}()
		if c.answers == nil {
			conn.Close()
		}
		_, err = []mapper{&pcp{path: p}, &natPMP{path: p}}[c.mapper].mapPort(t.Context(), 0)
		wantError(t, err, c.want)
		conn.Close()
	}
}
