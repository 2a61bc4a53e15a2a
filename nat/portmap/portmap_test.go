package portmap

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/ovnd/ovnd/lab"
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
	return m.M.Run()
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
