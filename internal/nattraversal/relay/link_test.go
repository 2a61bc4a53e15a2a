package relay

import (
	"bufio"
	"io"
	"net"
	"net/netip"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/internal/tcp/liveness"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

func TestEventsAtALink(t *testing.T) {
	type effects struct{ closed, replaced, retried, kicked, pinged bool }
	for name, c := range map[string]struct {
		act  func(*Relay, *conn)
		want effects
	}{
		"the same settings":  {func(r *Relay, _ *conn) { r.SetRelays(r.listed); r.SetManagers(Managers{}) }, effects{}},
		"other relays":       {func(r *Relay, _ *conn) { r.SetRelays(nil) }, effects{retried: true}},
		"a promotion":        {func(r *Relay, _ *conn) { r.SetManagers(Managers{Self: true}) }, effects{closed: true, retried: true}},
		"another network":    {func(r *Relay, _ *conn) { r.NetworkChanged() }, effects{retried: true, kicked: true, pinged: true}},
		"the first packet":   {func(r *Relay, _ *conn) { r.Send(server1, Path, nil) }, effects{kicked: true}},
		"its removal":        {func(r *Relay, c *conn) { r.Forget(c.node) }, effects{closed: true}},
		"another's removal":  {func(r *Relay, _ *conn) { r.Forget("other") }, effects{}},
		"silence":            {func(r *Relay, c *conn) { silence(c); r.round() }, effects{replaced: true}},
		"an old certificate": {func(r *Relay, c *conn) { c.renew = 1; r.round() }, effects{replaced: true}},
		"no use":             {func(r *Relay, _ *conn) { time.Sleep(2 * idleTime); r.round() }, effects{closed: true}},
		"use": {func(r *Relay, c *conn) {
			time.Sleep(2 * idleTime)
			c.enqueue(Gossip, bobAddr, nil, false)
			r.round()
		}, effects{kicked: true}},
	} {
		stepped(t, func(t *testing.T, r *Relay) {
			l := stubLink(r, 0)
			c.act(r, l.conn)
			got := effects{signalled(l.conn.done), signalled(l.check), signalled(l.retry), signalled(l.conn.wake), l.conn.pingNow.Load()}
			if got != c.want {
				t.Errorf("%s: %+v, want %+v", name, got, c.want)
			}
		})
	}
}

// The credentials fail, so nothing is dialed.
func TestAttemptsBackOff(t *testing.T) {
	for failure, want := range map[error]int32{io.EOF: 6, ErrUnsupported: 1} {
		synctest.Test(t, func(t *testing.T) {
			var attempts atomic.Int32
			r := New(Config{
				Addr: server1, Changed: func() { attempts.Add(1) },
				Credentials: func() (crypto.Credentials, error) { return crypto.Credentials{}, failure },
			})
			expect := func(when string, want int32) {
				t.Helper()
				if time.Sleep(10 * time.Second); attempts.Load() != want {
					t.Errorf("%v: %d attempts %s, want %d", failure, attempts.Load(), when, want)
				}
				attempts.Store(0)
			}
			go r.Run(t.Context())
			synctest.Wait()
			swarmPort := netip.AddrPortFrom(server2, 2377)
			r.SetManagers(Managers{SwarmPorts: []netip.AddrPort{swarmPort}, Entry: swarmPort.String()})
			r.SetRelays([]netip.AddrPort{netip.MustParseAddrPort("[::ffff:127.0.0.2]:1")})
			expect("at first", want)
			time.Sleep(2*idleTime + time.Minute)
			if got := r.Links(); len(got) != 1 || got[0] != (Link{Target: swarmPort.String(), Manager: true, Err: failure}) || got[0].Unsupported() != (want == 1) {
				t.Errorf("the links are %+v", got)
			}
			attempts.Store(0)
			r.NetworkChanged()
			expect("on another network", want)
			r.SetRelays(nil)
			time.Sleep(time.Minute)
			attempts.Store(0)
			r.NetworkChanged()
			expect("after the relay has left", 0)
		})
	}
}

func TestLinksAreLimited(t *testing.T) {
	stepped(t, func(t *testing.T, r *Relay) {
		r.ctx = t.Context()
		r.mu.Lock()
		defer r.mu.Unlock()
		for port := range uint16(maxLinks + 1) {
			r.linkLocked(netip.AddrPortFrom(server2, port), r.now())
		}
		if len(r.links) != maxLinks {
			t.Errorf("%d links", len(r.links))
		}
	})
}

func TestConnectionIsRenewed(t *testing.T) {
	s := newSwarm(t)
	alice := s.add("alice", netip.Addr{})
	server := s.add("server", server1)
	alice.SetRelays([]netip.AddrPort{server.port})
	alice.connected(t, 1)
	if l := alice.Links()[0]; !l.Serves || l.RTT <= 0 || l.Local != l.Seen || l.Remote != server.port {
		t.Errorf("the link is %+v", l)
	}
	alice.mu.Lock()
	old := alice.order[0].conn
	if days := time.Duration(old.renew-old.opened).Hours() / 24; days < 80 || days > 82 {
		t.Errorf("a connection with certificates for 90 days is renewed after %.0f", days)
	}
	old.renew = 1
	alice.mu.Unlock()
	alice.changed()
	eventually.Within(testTimeout).True(t, "two beginnings and an end", func() bool { return old.closed.Load() && alice.changes.Load() >= 3 })
	alice.connected(t, 1)
}

func TestRefusingRelayIsLeftOutForAWhile(t *testing.T) {
	stepped(t, func(t *testing.T, r *Relay) {
		r.refusing[stubLink(r, 0).addr] = r.now()
		for _, want := range []int{0, 0, 1} {
			if r.round(); len(r.servingLocked(maxTried)) != want {
				t.Errorf("%v serve, want %d", r.servingLocked(maxTried), want)
			}
			time.Sleep(refusingTime)
		}
	})
}

func TestSilentLinkThatCannotBeReplacedIsDown(t *testing.T) {
	stepped(t, func(t *testing.T, r *Relay) {
		l := stubLink(r, 0)
		silence(l.conn)
		for _, l.failed = range []bool{false, true} {
			if got := r.Links()[0]; got.Connected == l.failed {
				t.Errorf("an attempt has failed: %t; the link is %+v", l.failed, got)
			}
		}
	})
}

func TestStableConnectionIsReplacedAtOnce(t *testing.T) {
	for age, want := range map[time.Duration]bool{time.Second: false, 2 * stableTime: true} {
		stepped(t, func(t *testing.T, r *Relay) {
			l := stubLink(r, 0)
			r.ctx = t.Context()
			go r.reconnectLoop(l)
			time.Sleep(age)
			l.conn.close()
			if synctest.Wait(); (r.Links()[0].Err != nil) != want {
				t.Errorf("after a connection of %v the link is %+v", age, r.Links()[0])
			}
		})
	}
}

func TestRelayRemovedDuringTheHandshake(t *testing.T) {
	stepped(t, func(t *testing.T, r *Relay) {
		l, began := stubLink(r, 0), time.Now()
		r.ctx, r.cfg.Removed = t.Context(), func(string) bool { return true }
		l.conn.reader, l.conn.expires = bufio.NewReader(l.conn.stream), began.Add(time.Second)
		if r.readLoop(l, l.conn); time.Since(began) > 0 || r.Links()[0].Connected {
			t.Errorf("after %v the link is %+v", time.Since(began), r.Links()[0])
		}
	})
}

func TestEntryIsNotDialedBesideAManager(t *testing.T) {
	stepped(t, func(t *testing.T, r *Relay) {
		c := stubLink(r, 0).conn
		for _, c.manager = range []bool{false, true} {
			if got := r.redundantLocked(entry, r.now()); got != c.manager {
				t.Errorf("beside a manager: %t; the entry is redundant: %t", c.manager, got)
			}
		}
	})
}

func TestNoLinkAfterTheEnd(t *testing.T) {
	s := newSwarm(t)
	server := s.add("server", server1)
	r := New(s.add("alice", netip.Addr{}).cfg)
	r.ctx, r.ended = t.Context(), true
	if c, _ := r.connect(&link{addr: server.port}); c != nil || r.linkLocked(server.port, r.now()) != nil {
		t.Error("a link begins")
	}
	eventually.Within(testTimeout).True(t, "the connection ends", func() bool { return server.Stats().Connections == 0 })
}

// Only a relay that is expected back is dialed at the pace of package liveness.
func TestPausesInAnOutage(t *testing.T) {
	for name, c := range map[string]struct {
		manager, other bool
		after          time.Duration
		fast           bool
	}{
		"a relay that has just worked":  {other: true, after: 90 * time.Second, fast: true},
		"a relay that stays away":       {after: 3 * time.Minute},
		"the only manager":              {manager: true, after: 3 * time.Minute, fast: true},
		"a manager beside another link": {manager: true, other: true, after: 3 * time.Minute},
	} {
		stepped(t, func(t *testing.T, r *Relay) {
			var attempts atomic.Int32
			r.ctx, r.cfg.Credentials = t.Context(), func() (crypto.Credentials, error) {
				attempts.Add(1)
				return crypto.Credentials{}, liveness.Classify(io.EOF)
			}
			l := stubLink(r, 0)
			if c.other {
				stubLink(r, 0)
			}
			if c.manager {
				r.SetManagers(Managers{SwarmPorts: []netip.AddrPort{l.addr}})
			}
			l.conn.reader, l.conn.expires = bufio.NewReader(l.conn.stream), time.Now().Add(time.Hour)
			l.conn.close()
			r.readLoop(l, l.conn)
			go r.reconnectLoop(l)
			time.Sleep(c.after)
			attempts.Store(0)
			if time.Sleep(20 * time.Second); attempts.Load() >= 20 != c.fast || !c.fast && attempts.Load() != 2 {
				t.Errorf("%s: %d attempts in 20 s", name, attempts.Load())
			}
		})
	}
}

func TestOnlyAFailedDialIsUnreachable(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	go func() {
		if c, err := l.Accept(); err == nil {
			l.Close()
			c.Close()
		}
	}()
	own, _ := newSwarm(t).add("alice", netip.Addr{}).cfg.Credentials()
	for _, want := range []bool{false, true} {
		_, err := dialer{addr: netip.IPv4Unspecified(), own: own}.open(t.Context(), l.Addr().String())
		if err == nil || liveness.IsUnreachable(err) != want {
			t.Errorf("%v counts as unreachable: %t", err, !want)
		}
	}
}
