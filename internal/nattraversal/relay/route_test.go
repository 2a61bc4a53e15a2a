package relay

import (
	"bytes"
	"io"
	"math"
	"net"
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/udp/sendq"
)

var aliceAddr, bobAddr = encap.NodeAddr("alice"), encap.NodeAddr("bob")

// stepped runs a test in virtual time, with a relay whose rounds only the test starts. It dials nothing.
func stepped(t *testing.T, test func(*testing.T, *Relay)) {
	synctest.Test(t, func(t *testing.T) {
		test(t, New(Config{Addr: server1, Serve: true, Credentials: func() (crypto.Credentials, error) { return crypto.Credentials{}, io.EOF }}))
	})
}

// stubConn returns a connection without a reader and a writer.
func stubConn(r *Relay, node string) *conn {
	near, _ := net.Pipe()
	c := &conn{
		relay: r, stream: newStream(near), node: node, addr: encap.NodeAddr(node), opened: r.now(), renew: math.MaxInt64,
		wake: make(chan struct{}, 1), done: make(chan struct{}),
	}
	c.lastFrame.Store(r.now())
	return c
}

func stubClient(r *Relay, node string, claimed netip.Addr) *conn {
	c := stubConn(r, node)
	c.self, c.claimed = encap.NodeAddr("server"), claimed
	r.clients.add(c, r.now())
	return c
}

// stubLink lists one more relay, and gives it a connection.
func stubLink(r *Relay, rtt time.Duration) *link {
	addr := netip.AddrPortFrom(netip.AddrFrom4([4]byte{127, 0, 1, byte(1 + len(r.links))}), 1)
	r.SetRelays(append(slices.Clone(r.listed), addr))
	l := &link{addr: addr, conn: stubConn(r, addr.String()), wanted: r.now(), retry: make(chan struct{}, 1), check: make(chan struct{}, 1)}
	l.conn.addr = addr.Addr()
	l.conn.rtt.Store(int64(rtt))
	r.links[addr] = l
	r.rankLocked()
	return l
}

// silence makes a connection a suspect.
func silence(c *conn) {
	c.unansweredSince.Store(c.relay.now())
	time.Sleep(2 * suspectAfter)
}

// signalled takes the signal from a channel, if it has one.
func signalled(ch chan struct{}) bool {
	select {
	case <-ch:
		return true
	default:
		return false
	}
}

func TestDropsAreCounted(t *testing.T) {
	large := make([]byte, maxPayload)
	for name, c := range map[string]struct {
		act  func(r *Relay, alice, bob *conn)
		want Dropped
	}{
		"malformed": {func(r *Relay, alice, _ *conn) {
			r.Send(bobAddr, hello, nil)
			r.forward(alice, hello, bobAddr, nil)
			r.returned(nil, bobAddr, nil)
			r.deliverOnward(bobAddr, nil)
		}, Dropped{Invalid: 4}},
		"without a destination": {func(r *Relay, _, _ *conn) {
			r.Send(server1, Sealed, nil)
			r.returned(new(link), bobAddr, []byte{byte(Sealed | attempts)})
			r.deliverOnward(server2, append([]byte{byte(Sealed)}, aliceAddr.AsSlice()...))
		}, Dropped{NoRoute: 3}},
		"in the writer, in the queue, and after the end": {func(r *Relay, _, bob *conn) {
			r.Send(bobAddr, Sealed, nil)
			_, chunk := bob.take(r.now())
			r.Send(bobAddr, Sealed, nil)
			bob.close()
			bob.release(chunk, false)
			r.enqueue(bob, bobAddr, Sealed, nil)
		}, Dropped{Closed: 3}},
		"for a slow client or manager": {func(r *Relay, alice, bob *conn) {
			for r.Send(bobAddr, Sealed, large) {
				continue
			}
			r.forward(alice, Sealed, bobAddr, large)
			r.clients.learn(bob, present, netip.Addr{}, encap.NodeAddr("carol").AsSlice())
			r.forward(alice, Sealed, encap.NodeAddr("carol"), large[onwardLen:])
			alice.control = make([]byte, maxControl+1)
			r.forward(alice, Sealed, server2, nil) // cannot be returned
		}, Dropped{QueueFull: 4}},
		"without memory": {func(r *Relay, _, bob *conn) {
			for bob.queue.Budget = sendq.NewBudget(0); r.Send(bobAddr, Sealed, large); {
				continue
			}
		}, Dropped{Memory: 1}},
	} {
		stepped(t, func(t *testing.T, r *Relay) {
			c.act(r, stubClient(r, "alice", netip.Addr{}), stubClient(r, "bob", netip.Addr{}))
			if got := r.Stats().Dropped; got != c.want || r.Overloaded(time.Second) != (got.QueueFull+got.Memory > 0) {
				t.Errorf("%s: %+v, want %+v; overloaded: %t", name, got, c.want, r.Overloaded(time.Second))
			}
			if time.Sleep(time.Second); r.Overloaded(time.Second) {
				t.Errorf("%s: the overload does not end", name)
			}
		})
	}
}

func TestWaitingPacketsAreLimited(t *testing.T) {
	stepped(t, func(t *testing.T, r *Relay) {
		const fit = maxWaiting / maxPayload
		for range 2 {
			for i := range fit + 1 {
				if r.Send(bobAddr, Gossip, make([]byte, maxPayload)); i == fit/2 {
					r.round()
				}
			}
			for began := time.Now(); len(r.waiting) > 0; time.Sleep(r.round()) {
				if time.Since(began) > 2*waitTime {
					t.Fatal("packets wait too long")
				}
			}
		}
		r.Send(bobAddr, Gossip, nil)
		r.ctx = t.Context() // it runs, and has no relay to try
		r.round()
		if got := r.Stats().Dropped; got != (Dropped{Expired: 2 * fit, QueueFull: 2, NoRoute: 1}) {
			t.Errorf("%+v", got)
		}
	})
}

func TestWaitingPacketIsNotOvertaken(t *testing.T) {
	for rounds := range 2 {
		stepped(t, func(t *testing.T, r *Relay) {
			if r.Send(bobAddr, Gossip, []byte("first")); !signalled(r.wake) {
				t.Error("a waiting packet starts no round")
			}
			for range rounds {
				r.round()
			}
			bob := stubClient(r, "bob", netip.Addr{})
			r.Send(bobAddr, Gossip, []byte("second"))
			r.round()
			want := appendFrame(appendFrame(nil, Gossip, server1, []byte("first")), Gossip, server1, []byte("second"))
			if _, chunk := bob.take(r.now()); !bytes.Equal(chunk.Frames, want) {
				t.Errorf("the frames are %q", chunk.Frames)
			}
		})
	}
}

func TestChoiceOfRelay(t *testing.T) {
	stepped(t, func(t *testing.T, r *Relay) {
		const ms = time.Millisecond
		r.ctx = t.Context()
		expect := func(what string, to netip.Addr, want *link) {
			t.Helper()
			r.round()
			if by, _, _ := r.Reaches(to); by != want.addr.Addr() {
				t.Errorf("%s: packets go via %v, want %v", what, by, want.addr)
			}
		}
		a, b := stubLink(r, 100*ms), stubLink(r, 90*ms)
		expect("another is a little faster", bobAddr, a)
		b.conn.rtt.Store(int64(50 * ms))
		expect("it is much faster", bobAddr, b)
		expect("for a relay itself", a.addr.Addr(), a)

		r.returned(b, bobAddr, []byte{byte(Sealed)})
		expect("it has returned a packet", bobAddr, a)
		time.Sleep(ms)
		r.returned(a, bobAddr, []byte{byte(Sealed)})
		expect("both have", bobAddr, new(link))
		time.Sleep(2 * retryTime)
		expect("a moment later", bobAddr, b)
		r.returned(b, bobAddr, []byte{byte(Sealed)})
		time.Sleep(2 * retryTime)
		expect("they take turns", bobAddr, a)
		time.Sleep(missingTime)
		expect("much later", bobAddr, b)

		silence(b.conn)
		expect("it is silent", bobAddr, a)
		expect("for the silent relay", b.addr.Addr(), a)
		silence(a.conn)
		expect("both are silent", bobAddr, a)
	})
}
