package netstack

import (
	"testing"
	"time"
)

// TestVIPSkipsDeadBackends: of three backends one refuses, one does not answer, and
// one works.
func TestVIPSkipsDeadBackends(t *testing.T) {
	t.Parallel() // mostly waiting
	l := newLAN(t, func(c *BalancerConfig) { c.DialTimeout = time.Second })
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
	t.Parallel() // mostly waiting
	const timeout = time.Second
	l := newLAN(t, func(c *BalancerConfig) { c.DialTimeout = timeout })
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
	for turn := 0; turn == 0 || backendStats(t, l, silent[3]).Failures == 0; turn++ { // the first turn may be any backend's
		start := time.Now()
		if got := ask(t, client, 80); got != alive.addr.String() {
			t.Fatalf("connected to %q, want the backend that works", got)
		}
		if took := time.Since(start); took > 2*timeout {
			t.Errorf("connection %d took %v, want 2 timeouts at most", turn, took)
		}
	}
	eventually(t, "all silent ones have been noticed", func() bool {
		for _, h := range silent {
			if backendStats(t, l, h).Failures == 0 {
				return false
			}
		}
		return true
	})
	start := time.Now()
	ask(t, client, 80)
	if took := time.Since(start); took > timeout/4 {
		t.Errorf("connection took %v although unresponsive backends should be skipped", took)
	}
}

// TestVIPWaitsForLateBackend: the only backend answers after the dial timeout, as one on a busy node does.
func TestVIPWaitsForLateBackend(t *testing.T) {
	t.Parallel() // mostly waiting
	l := newLAN(t, func(c *BalancerConfig) { c.DialTimeout = 700 * time.Millisecond })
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
	eventually(t, "the backend has missed the timeout", func() bool { return backendStats(t, l, late).Failures > 0 })
	l.mend(late.addr)
	if err := <-dialed; err != nil {
		t.Errorf("the client gets %v, want a connection", err)
	}
}
