package gateway

import (
	"context"
	"crypto/tls"
	"errors"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"github.com/ovnd/ovnd/internal/guest/conntrack"
	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/traffic/flowlog/naming"
)

const (
	// silenceLimit ends the session of a guest that has missed three keep-alives.
	silenceLimit = 3*wire.KeepAlive + 5*time.Second
	// namedSilenceLimit is the same for a guest with DNS names, which its successor may need.
	namedSilenceLimit = 3*wire.NamedKeepAlive + time.Second
	// lastWordTimeout is how long a session that ends may take to say why.
	lastWordTimeout = 500 * time.Millisecond
	// maxRequests is the number of requests that wait. Beyond it the connection is not read.
	maxRequests = 2 * wire.MaxEndpoints
)

// A session is one connection of an admitted guest. One goroutine reads it. The one of run answers the
// requests in their order, sends the directories, and owns the fields that say so.
type session struct {
	g                 *Gateway
	inv               *invitation // as it was at the start: only its end can change
	guestID           string
	name, os, version string
	from              netip.Addr
	since             time.Time
	moves             bool // see [wire.Hello.Moves]

	link          *wire.Link
	counters      wire.Counters
	probes        naming.Probes
	upload        *rate.Limiter                            // nil: no limit
	download      *rate.Limiter                            // likewise
	ports         atomic.Pointer[map[netip.Addr]*endpoint] // never changed once stored
	conns         *conntrack.Table                         // set before the first port
	recordVersion atomic.Uint64                            // of the record that names this session; 0: none yet

	ctx    context.Context // its cause is what the guest is told
	cancel context.CancelCauseFunc
	closed atomic.Bool   // no packet passes any more
	wake   chan struct{} // has an element if views or leases have changed
	done   chan struct{} // closed when everything is released

	lastGoodbye *wire.Goodbye // set by the reader before it ends; nil: none

	// Owned by run.
	endpoints    map[string]*endpoint    // by key
	replacements map[string]*Replacement // by service name
	sent         *swarmView
	toldNoLeader bool
	toldLeaving  bool
}

func newSession(g *Gateway, conn *tls.Conn, inv *invitation, guestID string, from netip.Addr) *session {
	s := &session{
		g: g, inv: inv, guestID: guestID, from: from, since: time.Now(),
		wake: make(chan struct{}, 1), done: make(chan struct{}),
		endpoints: make(map[string]*endpoint), replacements: make(map[string]*Replacement),
	}
	s.ctx, s.cancel = context.WithCancelCause(context.Background())
	s.ports.Store(new(map[netip.Addr]*endpoint))
	s.link = wire.New(wire.Config{Conn: conn, Manager: true, Deliver: s.fromGuest, Counters: &s.counters, Budget: g.budget})
	return s
}

// describe writes the session into its guest's record.
func (s *session) describe(rec *guest) {
	rec.Name, rec.OS, rec.Version = s.name, s.os, s.version
	rec.Connected, rec.Since, rec.From = true, s.since, s.from
	rec.Manager, rec.ManagerName = s.g.cfg.Swarm.NodeID(), s.g.cfg.Hostname
}

// mayHaveMoved reports whether the guest has been silent since a record arrived that has it connected. If
// that names another manager, this connection is probably dead, and recording it would end the live one.
func (s *session) mayHaveMoved(rec *guest) bool {
	return rec.Connected && s.link.Silence() > time.Since(rec.arrived)
}

// endReason returns why the guest's access has ended, or "".
func (s *session) endReason() string {
	rec := s.g.registry.guest(s.guestID)
	if rec == nil {
		return wire.ReasonNoRecord
	}
	return s.g.registry.endOf(rec, time.Now())
}

// checkAccess ends the session if its guest's access has ended, or it has moved to another manager. Any
// goroutine may call it.
func (s *session) checkAccess() {
	if _, ok := s.g.registry.age(); !ok {
		s.end(refusal(wire.CodeUnavailable, "node %s is no longer a manager", s.g.cfg.Hostname))
		return
	}
	if why := s.endReason(); why != "" {
		s.end(ended(why))
		return
	}
	rec, own := s.g.registry.guest(s.guestID), s.recordVersion.Load()
	if rec != nil && own != 0 && rec.record.Version > own && rec.Connected && rec.Manager != s.g.cfg.Swarm.NodeID() {
		s.end(errSuperseded)
	}
}

// end stops the guest's packets at once, and the session soon, even if the guest reads nothing. Any
// goroutine may call it.
func (s *session) end(why error) {
	if s.closed.CompareAndSwap(false, true) {
		s.cancel(why)
		time.AfterFunc(lastWordTimeout, s.link.Abort)
	}
}

// run serves a registered session to its end.
func (s *session) run(hello *wire.Hello) {
	defer close(s.done)
	s.conns = s.g.parking.connsOf(s.guestID)
	s.limitBandwidth()
	s.checkAccess() // it may have ended before the session was registered
	if !s.inv.Expires.IsZero() {
		defer time.AfterFunc(time.Until(s.inv.Expires)+time.Millisecond, s.checkAccess).Stop()
	}
	requests := make(chan *wire.Message, maxRequests)
	var reader sync.WaitGroup
	reader.Go(func() { s.end(s.read(requests)) })
	s.g.upkeep.note(s.guestID)
	s.end(s.serve(hello, requests))

	if why, ok := errors.AsType[*wire.Error](context.Cause(s.ctx)); ok {
		_ = s.link.Write(&wire.Message{Error: why}) // the connection ends anyway
	}
	s.release()
	s.link.Close()
	reader.Wait()
	if s.lastGoodbye != nil {
		s.goodbye(s.lastGoodbye)
	}
	s.g.unregister(s)
	s.g.upkeep.note(s.guestID)
	s.g.log.Debug("a guest has disconnected", "guest", s.name, "from", s.from, "error", context.Cause(s.ctx))
}

func (s *session) read(requests chan<- *wire.Message) error {
	for {
		m, err := s.link.Read()
		if err != nil {
			return err
		}
		if m.Goodbye != nil { // answered here, so that the guest waits neither for raft nor for other requests
			s.lastGoodbye = m.Goodbye
			_ = s.link.Write(&wire.Message{ID: m.ID}) // the connection ends anyway
			return errGoodbye
		}
		select {
		case requests <- m:
		case <-s.ctx.Done():
			return nil
		}
	}
}

var (
	errGoodbye = errors.New("the guest has said goodbye")
	errSilent  = errors.New("the guest is silent")
)

func (s *session) serve(hello *wire.Hello, requests <-chan *wire.Message) error {
	s.g.views.refresh()
	if err := s.sync(&wire.Message{Welcome: s.welcome(hello)}); err != nil {
		return err
	}
	s.releaseLeases(s.ctx, hello.Endpoints)
	limiter := s.g.door.requests.of(s.guestID)
	silence := time.NewTimer(silenceLimit)
	defer silence.Stop()
	for err := error(nil); ; {
		select {
		case <-s.ctx.Done():
			return nil
		case <-silence.C:
			if s.silenceLeft() <= 0 {
				return errSilent
			}
		case <-s.wake:
			err = s.sync()
		case m := <-requests:
			if err = limiter.Wait(s.ctx); err == nil {
				err = s.answer(m)
			}
		}
		if err != nil {
			return err
		}
		silence.Reset(s.silenceLeft())
	}
}

// silenceLeft returns for how much longer the guest may be silent.
func (s *session) silenceLeft() time.Duration {
	for _, ep := range s.endpoints {
		if ep.pings {
			return namedSilenceLimit - s.link.Silence()
		}
	}
	return silenceLimit - s.link.Silence()
}

// welcome also lets the link use UDP, if the manager has a socket.
func (s *session) welcome(hello *wire.Hello) *wire.Welcome {
	w := &wire.Welcome{
		GuestID: s.guestID, Invitation: s.inv.Name, Expires: s.inv.Expires, Networks: s.inv.Networks, Replace: s.inv.Replace,
		Allow: s.inv.grantTexts(), AES: hello.AES && wire.HasAES(), Rekey: hello.Rekey,
	}
	if w.Rekey {
		s.link.EnableRekey()
	}
	s.g.mu.Lock()
	socket := s.g.socket
	s.g.mu.Unlock()
	for try := 0; socket != nil && w.Index == 0 && try < 8; try++ { // an index is in use once in 4,000 times
		if index := 1 + rand.Uint32N(wire.MaxIndex); s.link.UseUDP(socket, index, w.AES) == nil {
			w.Index = index
		}
	}
	return w
}

// answer handles a request. It returns an error only if the session is over.
func (s *session) answer(m *wire.Message) error {
	var err error
	answer := &wire.Message{ID: m.ID}
	switch {
	case m.Attach != nil:
		answer.Attached, err = s.attach(m.Attach)
	case m.Detach != nil:
		s.detach(m.Detach.Endpoint)
	case m.Inquire != nil:
		answer.Target, err = s.inquire(m.Inquire.Service)
	case m.Replace != nil:
		answer.Target, err = s.replace(m.Replace)
	case m.Serve != nil:
		answer.Target, err = s.serveInstance(m.Serve)
	case m.Explain != nil:
		answer.Explanation = s.explain(m.Explain)
	case m.Probe != nil:
		s.probes.Expect(m.Probe.Protocol, m.Probe.To)
	case m.Opened != nil:
		s.expectOpened(m.Opened)
	case m.Restore != nil:
		s.restore(m.Restore.Service)
	default:
		err = invalid("manager %s does not know this request: it may run an older version", s.g.cfg.Hostname)
	}
	if m.ID == 0 {
		return nil
	}
	if err != nil {
		answer = &wire.Message{ID: m.ID, Error: s.g.refusalOf(err)}
	}
	addsNames := m.Attach != nil && len(m.Attach.Names) > 0
	if addsNames || m.Replace != nil || m.Serve != nil { // so that the guest sees its own change
		for _, id := range s.g.views.current().idsOf(s.inv.Networks) {
			s.g.views.update(id)
		}
		if err := s.sync(); err != nil {
			return err
		}
	}
	return s.link.Write(answer)
}

// goodbye releases all addresses of a guest that has said goodbye.
func (s *session) goodbye(m *wire.Goodbye) {
	if m.Leave {
		if err := s.g.endGuest(s.g.ctx, s.guestID, "the guest has left"); err != nil {
			s.g.log.Info("cannot record that a guest has left", "guest", s.name, "error", err)
		}
	}
	s.releaseLeases(s.g.ctx, nil)
}

// releaseLeases releases the guest's addresses, except those of some endpoints.
func (s *session) releaseLeases(ctx context.Context, keep []string) {
	for _, l := range s.g.registry.leasesOf(s.guestID) {
		if !slices.Contains(keep, l.Endpoint) && s.g.cfg.Swarm.HasLeader() {
			s.g.removeLease(ctx, l.ID)
		}
	}
}

// release takes the guest off the networks. It keeps its addresses, and its TCP connections if it may come back.
func (s *session) release() {
	for service := range s.replacements {
		s.restore(service)
	}
	why := context.Cause(s.ctx)
	if errors.Is(why, wire.ErrEnded) {
		resetConnections(s.g.ctx, slices.Collect(maps.Values(s.endpoints)), resetInterval)
	}
	for _, ep := range s.endpoints {
		if errors.Is(why, errGoodbye) {
			ep.resetLeftovers()
		}
		s.g.parking.add(ep)
		s.closeEndpoint(ep)
	}
}

// sync sends first, if there is such a message, and then what has changed for the guest.
func (s *session) sync(first ...*wire.Message) error {
	now := s.g.views.current()
	messages := slices.Concat(first, s.dropLost(now), now.changes(s.sent, s.inv), s.leaderNews(), s.leavingNews())
	s.sent = now
	if len(messages) == 0 {
		return nil
	}
	return s.link.Write(messages...)
}

// dropLost closes the endpoints and replacements that cannot stay, and returns the messages that say so.
func (s *session) dropLost(now *swarmView) (messages []*wire.Message) {
	for service, r := range s.replacements {
		// A replacement that ends with its session is not lost: the guest resumes it in the next one.
		if err := r.Err(); err != nil && !s.closed.Load() {
			s.restore(service)
			messages = append(messages, &wire.Message{Lost: &wire.Lost{Service: service, Reason: err.Error()}})
		}
	}
	for key, ep := range s.endpoints {
		if reason := s.whyLost(ep, now); reason != "" {
			s.detach(key)
			messages = append(messages, &wire.Message{Lost: &wire.Lost{Endpoint: key, Reason: reason}})
		}
	}
	return messages
}
