package guest

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/util/backoff"
	"github.com/ovnd/ovnd/internal/util/syncs"
)

const (
	// After a packet or a request the guest expects a sign of life within suspectAfter. Otherwise it
	// pings, and gives the connection up after pingTimeout and four round trips.
	suspectAfter = time.Second
	pingTimeout  = 2500 * time.Millisecond
	// clockStep is how long a round trip may take that Windows' clock measures as 0.
	clockStep = 16 * time.Millisecond
	// requestTimeout limits a request, with the wait for a manager.
	requestTimeout = 15 * time.Second
)

// errLinkLost means that a request may be repeated on the next connection.
var errLinkLost = errors.New("the connection to the manager has ended")

// A session is one connection to a manager.
type session struct {
	c              *Client
	link           *wire.Link
	socket         *wire.Socket // nil: no UDP
	manager        string
	local          net.Addr
	firstRoundTrip time.Duration
	kept           []string      // keys of the endpoints in its hello
	greeted        chan struct{} // closed when its hello is sent, or will not be
	synced         chan struct{} // closed when the first directories have arrived
	ended          chan struct{}

	busy     atomic.Bool   // something was sent since the watcher last looked
	activity chan struct{} // has an element when busy was set
	suspect  chan struct{} // has an element when the connection should be checked now

	noLeader   atomic.Bool   // the manager has said so
	leaderLost chan struct{} // has an element when noLeader was set

	mu      sync.Mutex
	lastID  uint64
	waiting map[uint64]chan<- *wire.Message
}

func newSession(c *Client, conn *managerConn) *session {
	return &session{
		c: c, manager: conn.manager, local: conn.LocalAddr(), firstRoundTrip: conn.handshake,
		link:    wire.New(wire.Config{Conn: conn.Conn, Deliver: c.deliver, Counters: &c.counters, RoundTrip: conn.handshake}),
		greeted: make(chan struct{}), synced: make(chan struct{}), ended: make(chan struct{}),
		activity: make(chan struct{}, 1), suspect: make(chan struct{}, 1), leaderLost: make(chan struct{}, 1),
		waiting: make(map[uint64]chan<- *wire.Message),
	}
}

// openUDP opens a socket to the address and port number of the TCP connection.
func (s *session) openUDP(manager net.Addr, w *wire.Welcome) error {
	conn, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(manager.(*net.TCPAddr).AddrPort()))
	if err != nil {
		return err
	}
	if s.socket, err = wire.NewSocket(conn, &s.c.counters); err != nil {
		return err
	}
	s.c.polling.setSocket(s.socket)
	if w.Rekey {
		s.link.EnableRekey()
	}
	return s.link.UseUDP(s.socket, w.Index&wire.MaxIndex, w.AES)
}

func (s *session) hasEnded() bool { return syncs.Closed(s.ended) }

// serve reads until the connection fails, and then releases everything of the session.
func (s *session) serve(ctx context.Context) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer context.AfterFunc(ctx, s.link.Abort)()
	var helpers sync.WaitGroup
	helpers.Go(func() { s.watch(ctx, cancel) })
	helpers.Go(func() { s.followLeader(ctx, cancel) })
	helpers.Go(func() {
		switch err := s.c.resume(ctx, s); {
		case err == nil:
			s.showConnections(ctx)
		case !errors.Is(err, errLinkLost):
			s.c.identity.postpone(s.manager)
			cancel(err)
		}
	})
	cancel(s.read())
	close(s.ended)
	s.link.Close()
	helpers.Wait()
	if s.socket != nil {
		s.socket.Close()
	}
	return context.Cause(ctx)
}

func (s *session) read() error {
	synced := sync.OnceFunc(func() { close(s.synced) })
	for {
		m, err := s.link.Read()
		switch {
		case err != nil:
			return fmt.Errorf("%s: %w", s.manager, err)
		case m.ID != 0:
			s.answer(m)
		case m.Error != nil:
			return m.Error
		case m.Directory != nil:
			s.c.networks.apply(m.Directory)
		case m.Overview != nil:
			s.c.networks.keep(m.Overview.Networks)
			if err := s.c.identity.setLearned(m.Overview.Managers); err != nil {
				s.c.log.Warn("the managers' addresses are not remembered", "error", err)
			}
			synced()
		case m.Lost != nil:
			s.c.lose(m.Lost)
		case m.Leader != nil:
			s.setLeader(m.Leader.Known)
		case m.Leaving && s.c.cfg.Moves:
			syncs.Signal(s.c.managerLeaves)
		}
	}
}

// request sends a message and returns its answer, or the manager's refusal.
func (s *session) request(ctx context.Context, m *wire.Message) (*wire.Message, error) {
	answer := make(chan *wire.Message, 1)
	s.mu.Lock()
	s.lastID++
	m.ID = s.lastID
	s.waiting[m.ID] = answer
	s.mu.Unlock()
	defer s.takeWaiter(m.ID)
	s.noteActivity()
	if s.link.Write(m) != nil {
		<-s.ended
	}
	select {
	case <-ctx.Done():
		return nil, fmt.Errorf("waiting for the manager at %s: %w", s.manager, ctx.Err())
	case <-s.ended:
		if len(answer) == 0 {
			return nil, errLinkLost
		}
		m = <-answer
	case m = <-answer:
	}
	if m.Error != nil {
		return nil, m.Error
	}
	return m, nil
}

// goodbye tells the manager that the guest stops. It need not have been welcomed yet: the manager may have
// stored it already.
func (s *session) goodbye(leave bool) error {
	ctx, cancel := context.WithTimeout(context.Background(), goodbyeTimeout)
	defer cancel()
	defer context.AfterFunc(ctx, s.link.Abort)()
	<-s.greeted
	s.link.Flush(goodbyeTimeout / 2)
	_, err := s.request(ctx, &wire.Message{Goodbye: &wire.Goodbye{Leave: leave}})
	return err
}

// abandon releases a session that will not be served.
func (s *session) abandon() {
	close(s.ended)
	s.link.Close()
}

func (s *session) takeWaiter(id uint64) chan<- *wire.Message {
	s.mu.Lock()
	defer s.mu.Unlock()
	answer := s.waiting[id]
	delete(s.waiting, id)
	return answer
}

func (s *session) answer(m *wire.Message) {
	if answer := s.takeWaiter(m.ID); answer != nil {
		answer <- m
	}
}

// request asks the present manager, or the next one. All requests can be repeated.
func (c *Client) request(ctx context.Context, m *wire.Message) (*wire.Message, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	for {
		s, err := c.waitReady(ctx)
		if err != nil {
			return nil, err
		}
		if answer, err := s.request(ctx, m); !errors.Is(err, errLinkLost) {
			return answer, err
		}
	}
}

func (s *session) noteActivity() {
	if !s.busy.Load() && s.busy.CompareAndSwap(false, true) {
		syncs.Signal(s.activity)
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
	time.AfterFunc(pingTimeout+slack, ifSilent(func() { fail(errors.New(s.manager + " does not answer pings")) }))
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
