package gateway

import (
	"context"
	"crypto/ed25519"
	"crypto/tls"
	"errors"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ovnd/ovnd/internal/flow/flowlog"
	"github.com/ovnd/ovnd/internal/guest/wire"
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
	admission         atomic.Pointer[admission]
	key               ed25519.PublicKey
	guestID           string // set when it is admitted
	name, os, version string
	from              netip.Addr
	since             time.Time
	moves             bool // see [wire.Hello.Moves]

	link          *wire.Link
	counters      wire.Counters
	probes        flowlog.Probes
	ports         atomic.Pointer[map[netip.Addr]*endpoint] // never changed once stored
	conns         *wire.Conntrack                          // set before the first port
	recordVersion atomic.Uint64                            // of the record that names this session; 0: none yet
	// instancesChanged is when the session began, or an instance was last asked for or ended.
	instancesChanged atomic.Pointer[time.Time]

	ctx    context.Context // its cause is what the guest is told
	cancel context.CancelCauseFunc
	closed atomic.Bool   // no packet passes any more
	wake   chan struct{} // has an element if views or leases have changed
	done   chan struct{} // closed when everything is released

	lastGoodbye *wire.Goodbye // set by the reader before it ends; nil: none

	// Owned by run.
	endpoints    map[string]*endpoint    // by key
	replacements map[string]*Replacement // by service name
	expiry       *time.Timer
	sent         *swarmView
	reported     int // connections in the guest's messages Opened; at most wire.MaxConns count
	toldNoLeader bool
	toldLeaving  bool
}

func newSession(g *Gateway, conn *tls.Conn, inv *invitation, key ed25519.PublicKey, from netip.Addr) *session {
	s := &session{
		g: g, key: key, from: from, since: time.Now(),
		wake: make(chan struct{}, 1), done: make(chan struct{}),
		endpoints: make(map[string]*endpoint), replacements: make(map[string]*Replacement),
	}
	s.ctx, s.cancel = context.WithCancelCause(context.Background())
	s.admission.Store(&admission{inv: inv, keyID: wire.KeyID(inv.ID, key)})
	s.instancesChanged.Store(&s.since)
	s.ports.Store(new(map[netip.Addr]*endpoint))
	s.link = wire.New(wire.Config{Conn: conn, Manager: true, Deliver: s.fromGuest, Counters: &s.counters, Budget: g.budget})
	return s
}

// describe writes the session into its guest's record.
func (s *session) describe(rec *guest) {
	rec.Name, rec.OS, rec.Version = s.name, s.os, s.version
	rec.Connected, rec.Since, rec.From = true, s.since, s.from
	rec.Revision, rec.Sidecar = wire.Revision, s.moves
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
	inv := s.g.registry.invitation(s.inv().ID)
	switch why := s.endReason(); {
	case why != "":
		s.end(ended(why))
	case inv == nil || !inv.live(time.Now()): // a guest that reads nothing can delay followRenewal
		s.end(refusal(wire.CodeUnavailable, "the guest has another invitation now"))
	case !s.hasMoved():
	case s.moves:
		time.AfterFunc(moveTime, func() {
			if s.hasMoved() { // or else the move has failed
				s.end(errSuperseded)
			}
		})
	default:
		s.end(errSuperseded)
	}
}

// hasMoved reports whether another manager has recorded the guest after this session was recorded.
func (s *session) hasMoved() bool {
	rec, own := s.g.registry.record(s.admission.Load().keyID), s.recordVersion.Load()
	return s.g.isAtAnotherManager(rec) && own != 0 && rec.record.Version > own
}

// mayReturn reports whether the session has ended, and its guest may resume its addresses in another one.
func (s *session) mayReturn() bool {
	why := context.Cause(s.ctx)
	return why != nil && !errors.Is(why, wire.ErrEnded) && !errors.Is(why, errGoodbye)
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
	s.checkAccess() // it may have ended before the session was registered
	s.expiry = time.AfterFunc(maxLifetime, s.checkAccess)
	defer s.expiry.Stop()
	s.watchExpiry()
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
	s.releaseUnused(hello.Endpoints)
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

// describeInvitation returns the part of a welcome that does not concern the link.
func (s *session) describeInvitation() *wire.Welcome {
	inv := s.inv()
	return &wire.Welcome{
		GuestID: s.guestID, Invitation: inv.Name, Expires: inv.Expires, Networks: inv.Networks, Replace: inv.Replace,
		Allow: inv.grantTexts(), Revision: wire.Revision,
	}
}

// welcome also lets the link use UDP, if the manager has a socket.
func (s *session) welcome(hello *wire.Hello) *wire.Welcome {
	w := s.describeInvitation()
	w.AES, w.Rekey = hello.AES && wire.HasAES(), true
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
		s.g.parking.add(ep, parked{})
		s.closeEndpoint(ep)
	}
}

// sync sends first, if there is such a message, and then what has changed for the guest.
func (s *session) sync(first ...*wire.Message) error {
	renewal := s.followRenewal()
	s.endForbidden()
	now := s.g.views.current()
	messages := slices.Concat(first, renewal, s.dropLost(now), now.changes(s.sent, s.inv()), s.leaderNews(), s.leavingNews())
	s.sent = now
	if len(messages) == 0 {
		return nil
	}
	return s.link.Write(messages...)
}

// dropLost closes the endpoints and replacements that cannot stay, and returns the messages that say so.
func (s *session) dropLost(now *swarmView) (messages []*wire.Message) {
	for service, r := range s.replacements {
		r.checkInvitation(s.inv())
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
