package crypto

import (
	"net/netip"
	"slices"
	"sync/atomic"
	"time"
)

// PeerInfo describes a node to have sessions with. It may come from an untrusted source: the
// node has to prove its identity.
type PeerInfo struct {
	NodeID   string
	Static   [32]byte // zero: not known yet, so only the peer can initiate
	Addr     netip.Addr
	Policies []Policy
	Upkeep   Upkeep
}

// A member is a node of the swarm. The engine's lock guards it.
type member struct {
	id       string
	info     *PeerInfo  // nil: SetPeers does not name it
	verified *Statement // proven in the last handshake; nil: never authenticated
	news     bool       // gossip has a newer key than verified
	peers    [policies]*Peer
}

// verify stores the statement that a handshake proved.
func (m *member) verify(s Statement) { m.verified, m.news = &s, false }

// noteLost records that gossip has lost the node, before its sessions are closed.
func (m *member) noteLost(now time.Time) {
	for _, p := range m.peers {
		if p != nil && p.sending.Load() != nil {
			p.lost = now
		}
	}
}

// replaceLostSessions starts handshakes with a node that is back in gossip. If it was only paused or cut off, it still
// has the sessions that this node has closed, and would send with them until silenceTimeout.
func (m *member) replaceLostSessions(now time.Time) {
	for _, p := range m.peers {
		if p != nil && now.Sub(p.lost) < rejectAfter {
			p.Want()
		}
	}
}

// maxTargets is the largest number of keys that targets returns.
const maxTargets = 2

// targets returns the static keys that the node may have, the most likely first: the one it has
// proven, and the one in gossip.
func (m *member) targets() (keys [][32]byte) {
	gossip := m.info.Static
	if m.verified != nil {
		keys = append(keys, m.verified.Static)
	}
	if gossip != [32]byte{} && !slices.Contains(keys, gossip) {
		keys = append(keys, gossip)
	}
	if m.news {
		slices.Reverse(keys)
	}
	return keys
}

// A Peer is a handle for another node and one policy. It stays the same while sessions come and
// go.
type Peer struct {
	engine  *Engine // nil for the ends of a Pair
	member  *member
	node    string
	policy  Policy
	sending atomic.Pointer[Session]
	wanted  atomic.Bool // a packet waits for a session
	used    atomic.Bool // a session has carried data since the last round
	resting atomic.Bool // the engine has no timer for the peer, except to expire sessions

	// Guarded by the engine's lock.
	sessions []*Session // newest first, without closed ones
	try      *attempt   // nil: no handshake is pending
	renew    bool       // gossip has a new key or address, so the session may be dead
	failure  Refusal
	lost     time.Time               // when gossip last lost the peer, if that closed a session
	lastUsed time.Time               // when the engine last saw used set
	woke     time.Time               // when the last rest ended
	proved   [32]byte                // static key of the last established session
	wantedAt time.Time               // when the engine first saw wanted set
	markers  map[[32]byte]*macWriter // by static key of the peer; used by the engine's goroutine only
}

// An attempt is a series of initiations until one is answered.
type attempt struct {
	started time.Time
	again   time.Time // when the next initiation is due
	sent    time.Time // when the last one was sent
	tries   int

	// The last initiation.
	index     uint32
	target    [32]byte // static key
	addr      netip.Addr
	offered   suiteSet
	handshake *handshake // nil: not sent, or its answer was refused
	cookie    bool       // a cookie arrived during this attempt
}

// soon schedules the next initiation early, but leaves time for an answer to the last one: any
// member can trigger this by gossip.
func (t *attempt) soon(now time.Time) {
	if at := t.sent.Add(minRetryDelay); at.After(now) {
		now = at
	}
	if now.Before(t.again) {
		t.again = now
	}
}

// macWriterFor returns the macWriter for a static key of the peer. It keeps the cookie for
// that key while other keys are tried.
func (p *Peer) macWriterFor(static [32]byte) *macWriter {
	if p.markers[static] == nil {
		if p.markers == nil || len(p.markers) >= maxTargets {
			p.markers = make(map[[32]byte]*macWriter, maxTargets) // the peer's keys have changed
		}
		p.markers[static] = newMACWriter(static)
	}
	return p.markers[static]
}

// NodeID returns the node's ID in the swarm.
func (p *Peer) NodeID() string { return p.node }

// Policy returns the policy of the sessions with this peer.
func (p *Peer) Policy() Policy { return p.policy }

// Sending returns the session to send with, or nil.
func (p *Peer) Sending() *Session { return p.sending.Load() }

// Want starts a handshake if there is no session and none is pending. Call it when a packet has
// to wait. It never blocks, and costs two atomic loads if a handshake is pending.
func (p *Peer) Want() {
	if p.sending.Load() == nil && !p.wanted.Load() && p.wanted.CompareAndSwap(false, true) {
		p.kick()
	}
}

func (p *Peer) kick() {
	if p.engine != nil {
		p.engine.kick()
	}
}

// named reports whether SetPeers names the peer with this policy.
func (p *Peer) named() bool {
	return p.member.info != nil && slices.Contains(p.member.info.Policies, p.policy)
}

// confirm makes a pending session the one to send with. Its initiator has proven to have the
// keys.
func (p *Peer) confirm(s *Session) {
	e := p.engine // a Pair has none, but is never pending
	e.mu.Lock()
	ok := !s.closed.Load() && s.pending.CompareAndSwap(true, false)
	if ok {
		e.halfOpen--
		p.establishLocked(s)
	}
	e.mu.Unlock()
	if ok {
		e.changed(p.node)
		e.kick()
	}
}

// establishLocked makes s the session to send with, and stores the identity from its handshake. It must
// not be stored earlier: an initiation may come from a former run of the peer, held back until
// now, and then nobody confirms its session.
func (p *Peer) establishLocked(s *Session) {
	p.member.verify(s.who)
	p.proved = s.who.Static
	p.sending.Store(s)
	p.wanted.Store(false)
	p.wantedAt, p.renew, p.failure = time.Time{}, false, refusedNot
	p.engine.cancelAttemptLocked(p)
}

// pendingSession returns the session that the peer has not confirmed yet.
func (p *Peer) pendingSession() *Session {
	for _, s := range p.sessions {
		if s.pending.Load() {
			return s
		}
	}
	return nil
}
