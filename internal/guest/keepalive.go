package guest

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"time"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/wakeup"
)

// This file notices that a connection is dead.

var errSilent = errors.New("does not answer pings")

func (s *session) noteActivity() {
	if !s.busy.Load() && s.busy.CompareAndSwap(false, true) {
		wakeup.Signal(s.activity)
	}
}

// pingInterval returns the longest time between two pings. It is short while others wait for this guest's
// names or a service's place if it vanishes.
func (c *Client) pingInterval() time.Duration {
	if c.hasNames() {
		return min(c.keepAlive(), wire.NamedKeepAlive)
	}
	return c.keepAlive()
}

// watch sends the keep-alives, and calls fail when the connection is dead. An idle guest wakes only for
// a keep-alive.
func (s *session) watch(ctx context.Context, fail func(error)) {
	keepAlive := time.NewTimer(s.c.pingInterval())
	defer keepAlive.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-keepAlive.C:
		case <-s.suspect:
			s.checkAddress(fail)
		case <-s.activity:
			if !backoff.Sleep(ctx, suspectAfter) {
				return
			}
			s.busy.Store(false)
			// A manager that was just heard needs no ping. But a shorter interval may be new, and the timer has to get it.
			if s.link.Silence() < suspectAfter && s.c.pingInterval() == wire.KeepAlive {
				continue
			}
		}
		s.ping(fail)
		keepAlive.Reset(s.c.pingInterval())
	}
}

// ping sends a ping, and calls fail later unless something has come from the manager. Timers look,
// because the write blocks on a dead connection that is full.
func (s *session) ping(fail func(error)) {
	heard, received := s.link.Heard(), s.c.counters.Stats().RxPackets
	ifSilent := func(f func()) func() {
		return func() {
			if !s.hasEnded() && s.link.Heard() == heard && s.c.counters.Stats().RxPackets == received {
				f()
			}
		}
	}
	slack := 4 * max(s.link.RoundTrip(), s.firstRoundTrip, clockStep)
	time.AfterFunc(slack, ifSilent(func() { s.checkAddress(fail) }))
	timeout := pingTimeout
	if o := s.overview.Load(); s.c.cfg.Moves && o != nil && len(o.Managers) == 1 {
		timeout = lonePingTimeout
	}
	time.AfterFunc(timeout+slack, ifSilent(func() { fail(fmt.Errorf("%s %w", s.manager, errSilent)) }))
	_ = s.link.Ping() // the reader gets the error
}

// checkAddress calls fail if the machine no longer has the connection's address.
func (s *session) checkAddress(fail func(error)) {
	local, ok := s.local.(*net.TCPAddr)
	addrs, err := net.InterfaceAddrs()
	if !ok || err != nil || local.IP.IsLoopback() {
		return
	}
	if !slices.ContainsFunc(addrs, func(a net.Addr) bool { n, ok := a.(*net.IPNet); return ok && n.IP.Equal(local.IP) }) {
		fail(fmt.Errorf("this machine no longer has the address %s", local.IP))
	}
}
