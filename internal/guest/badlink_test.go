//go:build linux

package guest_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/guest"
	"github.com/ovnd/ovnd/internal/guest/guesttest"
)

// A quality describes the line to a manager.
type quality struct {
	up, down int           // percent of the segments that are lost
	delay    time.Duration // the round trip
	load     time.Duration // the manager answers up to so much later; its kernel does not
	cut      bool
}

// A simLine leads from all sidecars to one manager. Its connections repair a loss at once, and count it as TCP does.
// TestSidecarsAvoidALossyLine of node/e2e has the real kernel.
type simLine struct {
	quality       atomic.Pointer[quality]
	dials, writes atomic.Int64
}

func (l *simLine) set(q quality) { l.quality.Store(&q) }

type simConn struct {
	net.Conn
	line    *simLine
	delayed chan func()
	closed  chan struct{}
	close   func()

	segments, resent, outOfOrder atomic.Uint32
	debts                        [2]atomic.Int32 // of losses, in percent: they are evenly spaced
}

func (l *simLine) wrap(conn net.Conn) *simConn {
	c := &simConn{Conn: conn, line: l, delayed: make(chan func(), 1000), closed: make(chan struct{})}
	c.close = sync.OnceFunc(func() { close(c.closed) })
	l.dials.Add(1)
	go func() {
		defer conn.Close()
		for {
			select {
			case write := <-c.delayed:
				write()
			case <-c.closed:
				return
			}
		}
	}()
	return c
}

func (c *simConn) Write(b []byte) (int, error) {
	q := c.line.quality.Load()
	c.line.writes.Add(1)
	c.segments.Add(2)
	for i, counter := range []*atomic.Uint32{&c.resent, &c.outOfOrder} {
		if c.debts[i].Add(int32([]int{q.up, q.down}[i])) >= 100 {
			c.debts[i].Add(-100)
			counter.Add(1)
		}
	}
	if due, data := time.Now().Add(q.delay+rand.N(q.load+1)), slices.Clone(b); !q.cut {
		c.delayed <- func() {
			select {
			case <-time.After(time.Until(due)):
				_, _ = c.Conn.Write(data)
			case <-c.closed:
			}
		}
	}
	return len(b), nil
}

func (c *simConn) Close() error {
	c.close()
	return c.Conn.Close()
}

func (c *simConn) TCPInfo() (rtt time.Duration, segments, resent, outOfOrder uint32) {
	q := c.line.quality.Load()
	return time.Millisecond + q.delay + min(q.load, 40*time.Millisecond), c.segments.Load(), c.resent.Load(), c.outOfOrder.Load()
}

// A pod is a sidecar with a line to each of three managers. It prefers the first.
type pod struct {
	*guest.Client
	t        *testing.T
	managers []*guesttest.Manager
	lines    [3]simLine
}

func withPod(t *testing.T, test func(*pod)) {
	withSidecars(t, func(t *testing.T, managers []*guesttest.Manager, cfg guest.Config) {
		p := &pod{t: t, managers: managers}
		p.setAll(quality{})
		cfg.Managers, cfg.NoUDP = []string{managers[0].Addr()}, true
		cfg.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
			conn, err := managers[0].Swarm.Dial(ctx, addr)
			return guest.Direct(p.lines[p.index(addr)].wrap(conn)), err
		}
		p.Client = guesttest.Join(t, cfg)
		r, err := serve(t, p.Client)
		guesttest.Check(t, err)
		time.Sleep(10 * time.Second)
		test(p)
		guesttest.Check(t, r.Err())
	})
}

func (p *pod) index(addr string) int {
	return slices.IndexFunc(p.managers, func(m *guesttest.Manager) bool { return m.Addr() == addr })
}

func (p *pod) setAll(q quality) {
	for i := range p.lines {
		p.lines[i].set(q)
	}
}

// want checks the sidecar's manager and its warning after some time.
func (p *pod) want(after time.Duration, manager int, warning string) {
	p.t.Helper()
	time.Sleep(after)
	if st := p.Status(); p.index(st.Manager) != manager || !strings.Contains(st.BadLink, warning) || warning == "" && st.BadLink != "" {
		p.t.Fatalf("the sidecar is at manager %d with the warning %q, want %d and %q", p.index(st.Manager), st.BadLink, manager, warning)
	}
}

func (p *pod) wantJoins(want uint64) {
	p.t.Helper()
	var joins uint64
	for _, m := range p.managers {
		joins += m.Counters().Joins
	}
	if joins != want {
		p.t.Errorf("the sidecar has had %d links, want %d", joins, want)
	}
}

var badLines = []struct {
	quality
	warning string
}{
	{quality{up: 5, down: 5}, "has lost"},
	{quality{up: 10, down: 10}, "has lost"},
	{quality{up: 50, down: 50}, "has lost"},
	{quality{up: 5}, "has lost"},
	{quality{down: 5}, "has lost"},
	{quality{delay: 200 * time.Millisecond}, "round trip of 200ms"},
}

func TestSidecarLeavesABadLinkUntilItIsGood(t *testing.T) {
	for _, bad := range badLines {
		t.Run(fmt.Sprint(bad.quality), func(t *testing.T) {
			withPod(t, func(p *pod) {
				p.lines[0].set(bad.quality)
				p.lines[1].set(bad.quality)
				p.want(90*time.Second, 2, "")
				time.Sleep(5 * time.Minute)
				before := p.lines[0].dials.Load()
				p.want(10*time.Minute, 2, "")
				if dials := p.lines[0].dials.Load() - before; dials > 4 { // a question and a trial each
					p.t.Errorf("%d connections to the bad manager in ten minutes", dials)
				}
				p.wantJoins(2)
				p.lines[0].set(quality{})
				p.want(18*time.Minute, 0, "")
			})
		})
	}
}

func TestSidecarWarnsWhileAllLinksAreBad(t *testing.T) {
	for _, bad := range badLines {
		t.Run(fmt.Sprint(bad.quality), func(t *testing.T) {
			withPod(t, func(p *pod) {
				p.setAll(bad.quality)
				p.want(90*time.Second, 0, bad.warning)
				p.managers[0].Disconnect()
				p.want(2*time.Second, 0, bad.warning)
				p.want(3*time.Minute, 0, bad.warning)
				p.setAll(quality{})
				time.Sleep(25 * time.Second)
				if warning := p.Status().BadLink; warning != "" {
					p.t.Errorf("a good link %s", warning)
				}
				p.want(18*time.Minute, 0, "")

				p.setAll(bad.quality)
				p.want(2*time.Minute, 0, bad.warning)
				p.lines[1].set(quality{})
				p.want(3*time.Minute, 1, "")
			})
		})
	}
}

func TestSidecarStaysAwayFromAFlappingLine(t *testing.T) {
	for _, bad := range []quality{{up: 25, down: 25}, {cut: true}} {
		t.Run(fmt.Sprint(bad), func(t *testing.T) {
			withPod(t, func(p *pod) {
				for range 20 {
					p.lines[0].set(bad)
					time.Sleep(15 * time.Second)
					p.lines[0].set(quality{})
					time.Sleep(45 * time.Second)
				}
				if joins := p.managers[0].Counters().Joins; joins > 7 {
					p.t.Errorf("the sidecar has come %d times in 20 flaps", joins)
				}
			})
		})
	}
}

func TestLoadIsNoBadLink(t *testing.T) {
	withPod(t, func(p *pod) {
		p.lines[0].set(quality{load: time.Second})
		before := p.lines[0].writes.Load()
		for range 300 {
			p.want(time.Second, 0, "")
		}
		p.wantJoins(1)
		if writes := p.lines[0].writes.Load() - before; writes > 210 {
			p.t.Errorf("the sidecar has sent %d messages to a busy manager, want only its 200 keep-alives", writes)
		}
	})
}

// A sidecar that has lost its manager has no time for trials.
func TestLostSidecarSkipsAManagerThatHasFailed(t *testing.T) {
	withPod(t, func(p *pod) {
		p.lines[0].set(quality{up: 25})
		time.Sleep(time.Minute)
		at := p.index(p.Status().Manager)
		p.managers[at].SetUnreachable(true)
		p.want(time.Second, 3-at, "")
	})
}
