package guest

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/wakeup"
)

const (
	// After a packet or a request the guest expects a sign of life within suspectAfter. Otherwise it
	// pings, and gives the connection up after pingTimeout and four round trips.
	suspectAfter = time.Second
	pingTimeout  = 2500 * time.Millisecond
	// lonePingTimeout replaces pingTimeout for a sidecar whose swarm has one manager. If that is only busy, a new
	// connection would add to its work.
	lonePingTimeout = 10 * time.Second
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
	distance       time.Duration // at its handshake; see [managerConn]
	gauge          *gauge
	fault          atomic.Pointer[linkFault] // of a sidecar; nil: none
	hasLink        bool                      // see [wire.Hello.HasLink]
	kept           []string                  // keys of the endpoints in its hello
	greeted        chan struct{}             // closed when its hello is sent, or will not be
	synced         chan struct{}             // closed when the first directories have arrived
	resumed        chan struct{}             // closed when it carries the guest's packets
	ended          chan struct{}

	// Set by start.
	ctx     context.Context
	end     context.CancelCauseFunc
	serving sync.WaitGroup
	// staying ends with ctx, or when the manager says that it stops.
	staying context.Context
	leave   context.CancelFunc

	busy     atomic.Bool   // something was sent since the watcher last looked
	activity chan struct{} // has an element when busy was set
	suspect  chan struct{} // has an element when the connection should be checked now

	noLeader    atomic.Bool // the manager has said so
	overview    atomic.Pointer[wire.Overview]
	managerNews chan struct{} // has an element when one of those two was set, or the link's quality has changed

	// Owned by the client's goroutine.
	looks    int                 // for a better manager, since the last news
	contacts map[string]*contact // by the managers' names

	applying sync.Mutex // held while a message changes the client
	muted    bool

	mu      sync.Mutex
	lastID  uint64
	waiting map[uint64]chan<- *wire.Message
}

func newSession(c *Client, conn *managerConn) *session {
	g, cfg := newGauge(conn), wire.Config{Conn: conn.Conn, Deliver: c.deliver, Counters: &c.counters, RoundTrip: conn.handshake}
	if c.cfg.Moves {
		cfg.Pong = g.pong
	}
	return &session{
		c: c, manager: conn.manager, local: conn.LocalAddr(), firstRoundTrip: conn.handshake, link: wire.New(cfg), gauge: g,
		greeted: make(chan struct{}), synced: make(chan struct{}), ended: make(chan struct{}),
		activity: make(chan struct{}, 1), suspect: make(chan struct{}, 1), managerNews: make(chan struct{}, 1),
		distance: conn.distance, resumed: make(chan struct{}), contacts: make(map[string]*contact),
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
	return s.link.UseUDP(s.socket, w.Index&wire.MaxIndex, w.AES)
}

func (s *session) hasEnded() bool { return wakeup.Closed(s.ended) }

// start serves the session until ctx ends, its connection fails, or end is called. The caller must call wait.
func (s *session) start(ctx context.Context) {
	s.ctx, s.end = context.WithCancelCause(ctx)
	s.staying, s.leave = context.WithCancel(s.ctx)
	s.serving.Go(s.serve)
}

// wait returns why the session has ended, once it has released everything.
func (s *session) wait() error {
	s.serving.Wait()
	return context.Cause(s.ctx)
}

func (s *session) serve() {
	ctx, cancel := s.ctx, s.end
	defer context.AfterFunc(ctx, s.link.Abort)()
	var helpers sync.WaitGroup
	helpers.Go(func() { s.watch(ctx, cancel) })
	if s.c.cfg.Moves {
		helpers.Go(func() { s.watchQuality(ctx) })
	}
	helpers.Go(func() {
		switch err := s.c.resume(ctx, s); {
		case err == nil:
			helpers.Go(func() { s.reportAnswers(ctx) })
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
	s.avoidIfBad()
	if s.socket != nil {
		s.socket.Close()
	}
}

func (s *session) read() error {
	for {
		m, err := s.link.Read()
		switch {
		case err != nil:
			return fmt.Errorf("%s: %w", s.manager, err)
		case m.ID != 0:
			s.answer(m)
		case m.Error != nil:
			return m.Error
		default:
			s.apply(m)
		}
	}
}

// apply handles a message that the guest has not asked for.
func (s *session) apply(m *wire.Message) {
	s.applying.Lock()
	defer s.applying.Unlock()
	var notSaved error
	switch {
	case s.muted:
	case m.Directory != nil:
		s.c.networks.apply(m.Directory)
	case m.Overview != nil:
		s.c.networks.keep(m.Overview.Networks)
		notSaved = s.c.identity.setLearned(m.Overview.Managers)
		if s.overview.Swap(m.Overview) == nil {
			close(s.synced)
		}
		wakeup.Signal(s.managerNews)
	case m.Welcome != nil && m.Welcome.GuestID != "":
		notSaved = s.c.identity.setWelcome(s.manager, *cleanWelcome(m.Welcome))
	case m.Lost != nil:
		s.c.lose(m.Lost)
	case m.Leader != nil:
		s.noLeader.Store(!m.Leader.Known)
		wakeup.Signal(s.managerNews)
	case m.Leaving && s.c.cfg.Moves:
		s.leave()
	}
	if notSaved != nil {
		s.c.log.Warn("cannot save an update from the manager in the state directory", "error", notSaved)
	}
}

// mute makes apply ignore all further messages. Changes from two managers do not add up to a directory.
func (s *session) mute() {
	s.applying.Lock()
	defer s.applying.Unlock()
	s.muted = true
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
		// If a move has begun meanwhile, the next manager may not know of this request, so it is sent again.
		if answer, err := s.request(ctx, m); !errors.Is(err, errLinkLost) && s == c.latest.Load() {
			return answer, err
		}
	}
}
