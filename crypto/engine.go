package crypto

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ovnd/ovnd/crypto/keylife"
	"github.com/ovnd/ovnd/internal/wakeup"
)

// Times and limits of the state machine. Those of sessions are WireGuard's.
const (
	rekeyAfter        = keylife.RekeyAfter  // the initiator requests new keys
	rekeyLate         = 165 * time.Second   // the responder does, if the initiator did not
	rejectAfter       = keylife.RejectAfter // a session is closed
	pendingTimeout    = 20 * time.Second    // a responder keeps an unconfirmed session
	confirmTimeout    = 2 * time.Second     // an initiator usually confirms a session; until then the responder does not initiate
	crossingWindow    = 5 * time.Second     // of two crossing attempts, that of the lower static key wins
	keepaliveInterval = 5 * time.Second     // on an established session that sends nothing else
	confirmInterval   = time.Second         // until the initiator has heard from the responder
	unheardTimeout    = 3 * time.Second     // silence on an initiator's new session: the peer may have dropped it
	silenceTimeout    = 15 * time.Second    // silence after which the peer may have lost its keys
	wantedTTL         = 5 * time.Second     // how long Want is remembered
	minRetryDelay     = time.Second         // doubled each time
	maxRetryDelay     = 5 * time.Second
	renewAfter        = 5 * time.Second // a gossip update does not replace a younger session
	retryJitter       = 333 * time.Millisecond
	maxHalfOpen       = 512
	maxSessions       = 4 // of one Peer: the newest, one pending, and two for datagrams in flight
	maxMembers        = 16384
	messagesBetween   = 8 // messages handled after each initiation of a round

	// callsPerSecond is the number of initiations a second to nodes that have not
	// authenticated yet. Any member can invent such nodes in gossip, at the address of a
	// victim.
	callsPerSecond = 256
	callsInterval  = 50 * time.Millisecond
)

// Config configures an [Engine].
type Config struct {
	// Identity returns the current identity. Without one (nil) there are no handshakes.
	// It is called for each handshake message.
	Identity func() *Identity
	// Send sends a handshake message or keepalive to the data port of an address. It must
	// not keep the datagram. One goroutine at a time calls it.
	Send func(to netip.Addr, datagram []byte)
	// Changed, if set, is called when a session with a node became usable or ended. The
	// caller may be the data plane or a caller of SetPeers, so Changed must not block nor
	// take locks that these hold.
	Changed func(node string)
	// Clock returns the time; default time.Now.
	Clock func() time.Time
	// Log receives events of sessions, not of packets. Default: discarded.
	Log *slog.Logger

	ciphers newAEAD   // replaced by tests that watch keys and nonces
	random  io.Reader // of ephemeral keys; nil: the system's
}

// An Engine creates and renews the sessions of a node. It is safe for concurrent use.
type Engine struct {
	cfg     Config
	clock   func() time.Time
	log     *slog.Logger
	queue   chan *message
	cookies chan *message // cookie replies
	spare   sync.Pool     // of *message
	kicks   chan struct{}
	local   atomic.Pointer[local]
	stop    atomic.Bool
	stamps  stamper // used by the engine's goroutine only
	gate    gate
	calls   pacer // initiations to nodes that have not authenticated

	pendingByIndex sync.Map // *pendingHandshake by its index; readers need no lock

	receiving atomic.Pointer[map[uint32]*Session] // replaced, never modified
	refused   [refusals]atomic.Uint64

	mu        sync.Mutex
	epochs    []Epoch // oldest first
	members   map[string]*member
	crowded   bool // members is full, and no entry can be removed
	revoked   map[string]bool
	initiated map[uint32]*Peer // attempts by their index
	seen      stampTable
	halfOpen  int
}

// local is the current identity, with the state derived from it.
type local struct {
	id      *Identity
	checker *macChecker
}

// A message is a handshake message in the engine's queue.
type message struct {
	from   netip.Addr
	n      int
	demand bool // answer this initiation with a cookie only
	buf    [MaxHandshakeLen]byte
}

// New returns an engine that waits for [Engine.Run].
func New(cfg Config) (*Engine, error) {
	if cfg.Identity == nil || cfg.Send == nil {
		return nil, errors.New("crypto: an engine needs Identity and Send")
	}
	if cfg.Clock == nil {
		cfg.Clock = time.Now
	}
	if cfg.Log == nil {
		cfg.Log = slog.New(slog.DiscardHandler)
	}
	if cfg.ciphers == nil {
		cfg.ciphers = Suite.aead
	}
	e := &Engine{
		cfg: cfg, clock: cfg.Clock, log: cfg.Log,
		queue: make(chan *message, queueLen), cookies: make(chan *message, cookiesLen), kicks: make(chan struct{}, 1),
		spare:   sync.Pool{New: func() any { return new(message) }},
		members: make(map[string]*member), revoked: make(map[string]bool),
		initiated: make(map[uint32]*Peer), seen: newStampTable(),
	}
	e.gate.init(e.clock())
	e.receiving.Store(&map[uint32]*Session{})
	return e, nil
}

// Run does handshakes until the context ends, then closes all sessions. Call it once.
func (e *Engine) Run(ctx context.Context) error {
	defer e.end()
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case m := <-e.queue:
			e.receive(m)
			continue
		case m := <-e.cookies:
			e.receive(m)
			continue
		case <-e.kicks:
		case <-timer.C:
		}
		if next := e.round(ctx); !next.IsZero() {
			timer.Reset(max(0, next.Sub(e.clock())))
		} else {
			timer.Stop()
		}
	}
}

// end closes every session, since nothing renews their keys any more.
func (e *Engine) end() {
	e.stop.Store(true)
	e.mu.Lock()
	for _, m := range e.members {
		e.closeMemberLocked(m)
	}
	e.mu.Unlock()
}

// Today returns the time for checking certificates. If the wall clock is set back
// during the run, Today ignores that, because a wrong clock would end the traffic of
// admitted nodes. It accepts a correction, which it recognises by this node's own
// certificate: the certificate is valid at the new time and would have expired at the
// old one.
func (e *Engine) Today() time.Time {
	now := e.clock()
	wall, run := now.Round(0), e.gate.start.Add(now.Sub(e.gate.start)).Round(0)
	if id := e.cfg.Identity(); !run.After(wall) || id != nil && id.holds(wall) && run.After(id.until) {
		return wall
	}
	return run
}

// sender verifies the sender of a payload by [Engine.Today], or else by the wall clock. After a step back nothing tells
// which of the two is right, and a restart would make the node believe the wall clock anyway.
func (e *Engine) sender(p payload, id *Identity, static [32]byte) (Statement, error) {
	today, wall := e.Today(), e.clock().Round(0)
	who, err := p.sender(id, static, today)
	if err != nil && today.Sub(wall) > time.Second { // without a step back, a second try would only double the cost
		return p.sender(id, static, wall)
	}
	return who, err
}

func (e *Engine) kick() { wakeup.Signal(e.kicks) }

func (e *Engine) changed(node string) {
	if e.cfg.Changed != nil {
		e.cfg.Changed(node)
	}
}

func (e *Engine) refuse(r Refusal) Refusal {
	if r != refusedNot {
		e.refused[r].Add(1)
	}
	return r
}

// identity returns the current identity, or nil.
func (e *Engine) identity() *local {
	id := e.cfg.Identity()
	if id == nil || e.stop.Load() {
		return nil
	}
	old := e.local.Load()
	if old != nil && old.id == id {
		return old
	}
	l := &local{id: id}
	if old != nil && old.id.state.Static == id.state.Static {
		l.checker = old.checker // keeps the cookies
	} else {
		l.checker = newMACChecker(id.state.Static)
	}
	e.local.CompareAndSwap(old, l)
	return l
}

// SetEpochs sets the swarm's keys, which the engine copies. It initiates with the second
// oldest and accepts all. Existing sessions are not affected.
func (e *Engine) SetEpochs(epochs []Epoch) {
	e.mu.Lock()
	e.epochs = sortEpochs(epochs)
	for _, p := range e.allLocked() {
		if p.try != nil && p.try.handshake == nil {
			p.try.again = e.clock() // the missing key may be available now
		}
	}
	e.mu.Unlock()
	e.kick()
}

// epoch returns the epoch with a tag.
func (e *Engine) epoch(tag uint64) (Epoch, bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, epoch := range e.epochs {
		if epoch.Tag == tag {
			return epoch, true
		}
	}
	return Epoch{}, false
}

// SetPeers sets the nodes to have sessions with. The engine creates and renews them as their
// [Upkeep] says, and closes sessions with nodes that are no longer in the list. A member that
// is not in the list may still initiate a session, because gossip reaches the two ends at
// different times.
func (e *Engine) SetPeers(infos []PeerInfo) {
	named, places := make(map[string]bool, len(infos)), make(map[netip.Addr]bool, len(infos))
	for _, info := range infos {
		if info.Addr.IsValid() {
			named[info.NodeID], places[info.Addr.Unmap()] = true, true
		}
	}
	var gone []string
	e.gate.peerAddrs.Store(&places)
	e.mu.Lock()
	for id, m := range e.members {
		if m.info != nil && !named[id] {
			m.info, e.crowded = nil, false
			m.noteLost(e.clock())
			e.closeMemberLocked(m)
			gone = append(gone, id)
		}
	}
	for _, info := range infos {
		if m := e.memberLocked(info.NodeID); m != nil && info.Addr.IsValid() {
			e.updateInfoLocked(m, info)
		}
	}
	e.mu.Unlock()
	for _, id := range gone {
		e.changed(id)
	}
	e.kick()
}

// updateInfoLocked stores a member's data from gossip. A new key or address makes
// existing sessions renew soon.
func (e *Engine) updateInfoLocked(m *member, info PeerInfo) {
	info.Addr = info.Addr.Unmap()
	info.Policies = slices.Clone(info.Policies)
	old := m.info
	m.info = &info
	for _, policy := range info.Policies {
		if policy < policies {
			e.peer(m, policy)
		}
	}
	if old == nil {
		m.replaceLostSessions(e.clock())
	}
	if old == nil || old.Static == info.Static && old.Addr == info.Addr {
		return
	}
	m.news = m.news || old.Static != info.Static
	for _, p := range m.peers {
		if p == nil {
			continue
		}
		e.dropRestingLocked(p, info.Static)
		if s := p.sending.Load(); s != nil && (m.verified == nil || m.verified.Static != info.Static || s.Addr() != info.Addr) {
			p.renew = true
		}
		if p.try != nil {
			p.try.soon(e.clock()) // the last one went to the old key or address
		}
	}
}

// Revoke closes the sessions of nodes that were removed from the swarm, and refuses their
// handshakes from now on.
func (e *Engine) Revoke(nodeIDs ...string) {
	e.mu.Lock()
	for _, id := range nodeIDs {
		e.revoked[id] = true
		e.seen.forget(id)
		if m := e.members[id]; m != nil {
			m.verified = nil
			e.closeMemberLocked(m)
		}
	}
	e.mu.Unlock()
	for _, id := range nodeIDs {
		e.changed(id)
	}
}

// Alive reports whether the node has authenticated itself within the last 15 s.
func (e *Engine) Alive(nodeID string) bool {
	now := e.clock()
	e.mu.Lock()
	defer e.mu.Unlock()
	m := e.members[nodeID]
	if m == nil {
		return false
	}
	for _, p := range m.peers {
		if p != nil && slices.ContainsFunc(p.sessions, func(s *Session) bool {
			return !s.pending.Load() && now.Sub(p.lastAlive(s)) < silenceTimeout
		}) {
			return true
		}
	}
	return false
}

// Verified returns the statement that the node proved in its last handshake.
func (e *Engine) Verified(nodeID string) (Statement, bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if m := e.members[nodeID]; m != nil && m.verified != nil {
		return *m.verified, true
	}
	return Statement{}, false
}

// IsManager reports whether the node showed a manager's certificate in its last handshake.
func (e *Engine) IsManager(nodeID string) bool {
	s, _ := e.Verified(nodeID)
	return s.manager
}

// Peer returns the handle for a node and policy. It stays the same, unless the table of
// members overflowed and this node never authenticated.
func (e *Engine) Peer(nodeID string, policy Policy) *Peer {
	e.mu.Lock()
	defer e.mu.Unlock()
	m := e.memberLocked(nodeID)
	if m == nil || policy >= policies {
		return &Peer{node: nodeID, policy: policy, member: &member{id: nodeID}}
	}
	return e.peer(m, policy)
}

// Receiving returns the session with an index of this node, or nil.
func (e *Engine) Receiving(index uint32) *Session { return (*e.receiving.Load())[index] }

// memberLocked returns a node's entry, creating it if needed, or nil if the table is full. The
// caller holds the lock.
func (e *Engine) memberLocked(id string) *member {
	m := e.members[id]
	if m == nil && id != "" && (len(e.members) < maxMembers || e.forgetMembersLocked()) {
		m = &member{id: id}
		e.members[id] = m
	}
	return m
}

// forgetMembersLocked makes room in a full table. It removes nodes that gossip no longer names
// and that never authenticated. The caller holds the lock.
func (e *Engine) forgetMembersLocked() (room bool) {
	if e.crowded {
		return false
	}
	maps.DeleteFunc(e.members, func(_ string, m *member) bool {
		return m.info == nil && m.verified == nil && !slices.ContainsFunc(m.peers[:], func(p *Peer) bool {
			return p != nil && len(p.sessions) > 0
		})
	})
	e.crowded = len(e.members) >= maxMembers
	return !e.crowded
}

func (e *Engine) peer(m *member, policy Policy) *Peer {
	if m.peers[policy] == nil {
		m.peers[policy] = &Peer{engine: e, member: m, node: m.id, policy: policy}
	}
	return m.peers[policy]
}

// allLocked returns every Peer. The caller holds the lock.
func (e *Engine) allLocked() (list []*Peer) {
	for _, m := range e.members {
		for _, p := range m.peers {
			if p != nil {
				list = append(list, p)
			}
		}
	}
	return list
}

// closeMemberLocked ends all attempts and sessions with a node. The caller holds the lock.
func (e *Engine) closeMemberLocked(m *member) {
	for _, p := range m.peers {
		if p == nil {
			continue
		}
		e.cancelAttemptLocked(p)
		for _, s := range slices.Clone(p.sessions) {
			e.dropLocked(s)
		}
	}
}

// cancelAttemptLocked ends the handshake attempt of a Peer, if any. The caller holds the lock.
func (e *Engine) cancelAttemptLocked(p *Peer) {
	if p.try != nil {
		e.removePendingLocked(p.try.index)
		p.try = nil
	}
}

// addPendingLocked registers index as a pending handshake with p. The caller holds the lock.
func (e *Engine) addPendingLocked(index uint32, p *Peer) {
	e.initiated[index] = p
	e.pendingByIndex.Store(index, &pendingHandshake{unauthenticated: p.member.verified == nil})
}

// removePendingLocked removes a pending handshake, if there is one. The caller holds the lock.
func (e *Engine) removePendingLocked(index uint32) {
	if e.initiated[index] != nil {
		delete(e.initiated, index)
		e.pendingByIndex.Delete(index)
	}
}

// pendingHandshake returns the pending handshake with an index, or nil. It takes no lock.
func (e *Engine) pendingHandshake(index uint32) *pendingHandshake {
	a, _ := e.pendingByIndex.Load(index)
	pending, _ := a.(*pendingHandshake)
	return pending
}
