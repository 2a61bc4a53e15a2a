package netstack

import (
	"fmt"
	"net/netip"
	"sync/atomic"
	"testing"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip/stack"

	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
	"github.com/ovnd/ovnd/netstack/stacklink"
)

// TestVIPSkipsDeadBackends: of three backends one refuses, one does not answer, and
// one works.
func TestVIPSkipsDeadBackends(t *testing.T) {
	t.Parallel() // mostly waiting
	l := newLAN(t, func(c *BalancerConfig) { c.dialTimeout = time.Second })
	alive, refusing, silent := l.addBackend("10.10.0.11"), l.addBackend("10.10.0.12"), l.addBackend("10.10.0.13")
	serveTCP(t, alive, 80, nameOf(alive))
	client := l.addHost("10.10.0.20")
	l.publish()
	l.cut(silent.addr)
	for range 6 {
		if got := ask(t, client, 80); got != alive.addr.String() {
			t.Fatalf("connected to %q, want the backend that works", got)
		}
	}
	if st := l.b.Stats(); st.NoBackend != 0 || st.Connections != 6 {
		t.Errorf("balancer counters %+v, want 6 connections", st)
	}
	for _, h := range []*host{refusing, silent} {
		if st := backendStats(t, l, h); st.Failures == 0 || st.Connections != 0 || st.Active != 0 {
			t.Errorf("counters of a dead backend %+v, want failures only", st)
		}
	}
}

// TestVIPManySilentBackends: a client waits less for several unresponsive backends
// than the sum of their timeouts. They get no connections afterwards.
func TestVIPManySilentBackends(t *testing.T) {
	tier.CI(t)
	t.Parallel() // mostly waiting
	const timeout = 2 * time.Second
	l := newLAN(t, func(c *BalancerConfig) { c.dialTimeout = timeout })
	alive := l.addBackend("10.10.0.11")
	serveTCP(t, alive, 80, nameOf(alive))
	var silent []*host
	for _, addr := range []string{"10.10.0.12", "10.10.0.13", "10.10.0.14", "10.10.0.15"} {
		silent = append(silent, l.addBackend(addr))
	}
	client := l.addHost("10.10.0.20")
	l.publish()
	for _, h := range silent {
		l.cut(h.addr)
	}
	ran := runningTime(t)
	quick := 0 // connections in a row
	eventually.Within(testTimeout).True(t, "a whole round of connections skips the silent backends", func() bool {
		start := ran()
		if got := ask(t, client, 80); got != alive.addr.String() {
			t.Fatalf("connected to %q, want the backend that works", got)
		}
		took := ran() - start
		if took > 2*timeout {
			t.Errorf("a connection took %v, want 2 timeouts at most", took)
		}
		if quick++; took > timeout/4 {
			quick = 0
		}
		return quick > len(silent)
	})
}

// TestVIPWaitsForLateBackend: the only backend answers after the dial timeout, as one on a busy node does.
func TestVIPWaitsForLateBackend(t *testing.T) {
	t.Parallel() // mostly waiting
	l := newLAN(t, func(c *BalancerConfig) { c.dialTimeout = 700 * time.Millisecond })
	late := l.addBackend("10.10.0.11")
	serveTCP(t, late, 80, nameOf(late))
	client := l.addHost("10.10.0.20")
	l.publish()
	l.cut(late.addr)
	dialed := make(chan error, 1)
	go func() {
		_, err := dialVIP(t, client, 80)
		dialed <- err
	}()
	eventually.Within(testTimeout).True(t, "the backend has missed the timeout", func() bool { return backendStats(t, l, late).Failures > 0 })
	l.mend(late.addr)
	if err := <-dialed; err != nil {
		t.Errorf("the client gets %v, want a connection", err)
	}
}

// TestVIPWaitsForLateBackendAfterPause: the node gets no CPU until the dial timeout has passed, so
// the race has not found out yet that no other backend is left.
func TestVIPWaitsForLateBackendAfterPause(t *testing.T) {
	l := newLAN(t)
	late := l.addBackend("10.10.0.11")
	l.publish()
	l.cut(late.addr)
	r := l.b.newRace(l.b.selectionFor(stack.TransportEndpointID{LocalAddress: stacklink.ToAddr(vipA), LocalPort: 80}))
	defer func() { l.b.background.add(r.Tries) }()
	began := time.Now()
	r.StartDue(began)
	woken := began.Add(2 * l.b.cfg.dialTimeout)
	r.Reap(woken) // the order of Race.Run
	r.StartDue(woken)
	r.Reap(woken)
	if len(r.Tries) != 1 || !r.Tries[0].overdue {
		t.Errorf("the race has %d handshakes after the error %v, want it to wait for the only backend", len(r.Tries), r.last)
	}
}

// runningTime returns a clock that stops while the process does. gVisor cannot run in virtual time.
func runningTime(t *testing.T) func() time.Duration {
	const step = 10 * time.Millisecond
	var ticks atomic.Int64
	go func() {
		for t.Context().Err() == nil {
			time.Sleep(step)
			ticks.Add(1)
		}
	}()
	return func() time.Duration { return time.Duration(ticks.Load()) * step }
}

// A paused manager would pass each SYN to an application when it goes on.
func TestGuestsOfOneManagerDoNotRace(t *testing.T) {
	l := newLAN(t, func(c *BalancerConfig) { c.dialTimeout = time.Hour })
	var serviceID string
	for i := range 6 {
		h := l.addBackend(fmt.Sprint("10.10.0.", 11+i))
		ep := l.eps[h.addr]
		ep.Name, ep.VTEP, serviceID = "web.pod"+directory.GuestSuffix, netip.AddrFrom4([4]byte{192, 0, 2, byte(i / 4)}), ep.ServiceID
		l.cut(h.addr)
	}
	l.publish()
	r, began := l.b.newRace(l.b.backends.byID(serviceID).selectFor(directory.TCP, 80, netip.Addr{})), time.Now()
	defer func() { l.b.background.add(r.Tries) }()
	for minute := range time.Duration(60) {
		r.StartDue(began.Add(minute * time.Minute))
	}
	if len(r.Tries) != 2 {
		t.Errorf("%d guests of two managers were dialed within the timeout", len(r.Tries))
	}
	if r.StartDue(began.Add(time.Hour)); len(r.Tries) != 3 {
		t.Errorf("%d were dialed after it, want 3", len(r.Tries))
	}
}
