package crypto

import (
	"encoding/binary"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/cpu"

	"github.com/ovnd/ovnd/crypto/aead"
	"github.com/ovnd/ovnd/crypto/keylife"
)

// A Session is a pair of transport keys shared with one peer. It is safe for concurrent use.
type Session struct {
	// Constant once the session is published.
	peer      *Peer
	suite     Suite
	limits    keylife.Limits
	sealer    aead.AEAD
	opener    aead.AEAD
	prefix    [4]byte // of each header: type, and the peer's index
	local     uint32  // this node's index, which the peer sends
	epoch     uint64
	initiator bool // whether this end sent the initiation
	created   time.Time
	clock     func() time.Time
	who       Statement // proven in the handshake

	_       cpu.CacheLinePad // senders and receivers use different cache lines
	next    atomic.Uint64    // counter of the next datagram to send
	surplus atomic.Uint64    // how much more than once the large datagrams count
	closed  atomic.Bool

	_       cpu.CacheLinePad
	pending atomic.Bool  // a responder's session before the first datagram has opened
	heard   atomic.Int64 // when a datagram was last accepted, in ns after created; 0: never

	gapBegin, gapEnd atomic.Int64 // the latest silence of more than gapTime, in ns after created

	addr   atomic.Pointer[netip.Addr]
	failed atomic.Uint64 // datagrams that did not open

	// Guarded by the engine's lock.
	quietSince time.Time // when the engine last checked whether anything was sent
	quietNext  uint64    // next at that time

	mu       sync.Mutex
	window   replayWindow
	received uint64 // datagrams accepted
}

// transportKeys are the keys of the two directions, from this end.
type transportKeys struct{ send, receive [keyLen]byte }

// agreed is the result of a handshake, from one end's point of view.
type agreed struct {
	suite         Suite
	theirs        suiteSet // the peer's offer
	keys          transportKeys
	local, remote uint32 // indexes
	epoch         uint64
	initiator     bool
	addr          netip.Addr // of the peer
}

func newSession(p *Peer, a agreed, clock func() time.Time, ciphers newAEAD) (*Session, error) {
	s := &Session{
		peer: p, suite: a.suite, limits: a.suite.limits(a.theirs),
		local: a.local, epoch: a.epoch, initiator: a.initiator,
		created: clock(), clock: clock,
	}
	var err error
	if s.sealer, err = ciphers(a.suite, a.keys.send); err != nil {
		return nil, err
	}
	if s.opener, err = ciphers(a.suite, a.keys.receive); err != nil {
		return nil, err
	}
	s.prefix[0] = byte(Transport)
	putIndex(s.prefix[1:], a.remote)
	s.addr.Store(&a.addr)
	return s, nil
}

// newAEAD returns the cipher of a suite. Tests replace it to record keys and nonces.
type newAEAD func(Suite, [keyLen]byte) (aead.AEAD, error)

// Peer returns the peer that the session is shared with.
func (s *Session) Peer() *Peer { return s.peer }

// Addr returns the address to send to, at the data port: the one that the peer last sent from.
func (s *Session) Addr() netip.Addr { return *s.addr.Load() }

// Silence returns how long ago the peer last authenticated itself.
func (s *Session) Silence() time.Duration { return s.clock().Sub(s.lastHeard()) }

// RemoteIndex returns the index that datagrams for the peer have in their header.
func (s *Session) RemoteIndex() uint32 { return Index(s.prefix[:]) }

// Suite returns the AEAD that seals the session's datagrams.
func (s *Session) Suite() Suite { return s.suite }

// Reserve returns n counters, first to first+n-1, for n datagrams. Pass each to [Session.Seal] at
// most once. If ok is false, the session is closed or its key has reached its limit, and the
// datagrams must not be sent.
func (s *Session) Reserve(n int) (first uint64, ok bool) {
	s.peer.use()
	return s.reserve(n)
}

// reserve is like Reserve, but does not keep the session from resting.
func (s *Session) reserve(n int) (first uint64, ok bool) {
	// Checking the limit before the addition too keeps the counter from wrapping around, however
	// often Reserve is called.
	if !s.usable() || s.used() >= s.limits.Refuse {
		return 0, false
	}
	end := s.next.Add(uint64(n))
	used := end + s.surplus.Load()
	if used > s.limits.Refuse {
		return 0, false
	}
	s.requestKey(used, uint64(n))
	return end - uint64(n), true
}

// used returns the number of sealed datagrams, in which a large one counts several times.
func (s *Session) used() uint64 { return s.next.Load() + s.surplus.Load() }

// requestKey wakes the engine if the last n of the used datagrams have made a new key due.
func (s *Session) requestKey(used, n uint64) {
	if used-n < s.limits.Rekey && used >= s.limits.Rekey {
		s.peer.kick()
	}
}

// usable reports whether the session is open. It closes the session if the clocks show that the machine has not
// run since, because the engine's timers would notice that too late or never.
func (s *Session) usable() bool {
	if s.closed.Load() {
		return false
	}
	if s.outlived(s.clock()) {
		s.close()
		s.peer.use() // so that it does not rest, and gets a new session at once
		s.peer.kick()
		return false
	}
	return true
}

// outlived reports whether the session is too old, or may be. The ends of a [Pair] have no limit.
func (s *Session) outlived(now time.Time) bool {
	return s.peer.engine != nil && (now.Sub(s.created) >= rejectAfter || keylife.ClockJumped(s.created, now))
}

// Seal seals datagrams in place. They lie one after the other, each size bytes long; the last may
// be shorter:
//
//	HeaderLen bytes of room | plaintext | TagLen bytes of room
//
// The first datagram gets the given counter from [Session.Reserve], the others the following ones.
// The nonce is the header, of which only the counter changes under one key.
func (s *Session) Seal(datagrams []byte, size int, counter uint64) {
	for at := 0; at < len(datagrams); at += size {
		copy(datagrams[at:], s.prefix[:])
		binary.BigEndian.PutUint64(datagrams[at+4:], counter)
		counter++
	}
	s.sealer.Seal(datagrams, size)
	if size > s.limits.Size {
		more := uint64((len(datagrams) + size - 1) / size * ((size - 1) / s.limits.Size))
		s.requestKey(s.surplus.Add(more)+s.next.Load(), more)
	}
}

// MaxOpened is the largest number of datagrams for one call of [Session.Open].
const MaxOpened = 64

// Opened holds the contents of datagrams that opened, without gaps.
type Opened struct {
	Plaintexts [MaxOpened][]byte // alias the datagrams; a keepalive's is empty
	Counters   [MaxOpened]uint64
	Fresh      [MaxOpened]bool // for [Session.Accept]
	authentic  [MaxOpened]bool
}

// Open opens datagrams of type [Transport] in place, with the layout of [Session.Seal]. It returns
// how many opened, and puts their contents into o. It does not check for replays: use a plaintext
// only if [Session.Accept] reports it as fresh. A datagram that does not open is zeroed.
func (s *Session) Open(datagrams []byte, size int, o *Opened) (n int) {
	if !s.usable() {
		return 0
	}
	count := (len(datagrams) + size - 1) / size
	s.opener.Open(datagrams, size, o.authentic[:count])
	for i, authentic := range o.authentic[:count] {
		d := datagrams[i*size : min((i+1)*size, len(datagrams))]
		if !authentic {
			s.forged()
			continue
		}
		o.Plaintexts[n], o.Counters[n] = d[HeaderLen:len(d)-TagLen], binary.BigEndian.Uint64(d[4:])
		if o.Counters[n] < s.limits.Refuse {
			n++
		}
	}
	if n > 0 && len(o.Plaintexts[0]) > 0 { // not a keepalive
		s.peer.use()
	}
	return n
}

// forged counts a datagram that did not open. Too many of them end the session.
func (s *Session) forged() {
	if s.failed.Add(1) >= s.limits.Forgery {
		s.close()
		s.peer.kick()
	}
}

// Accept enters counters of opened datagrams in the replay window. It sets fresh[i] to false if
// counters[i] was seen before or is too old. Both slices have the same length.
func (s *Session) Accept(counters []uint64, fresh []bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for i, counter := range counters {
		fresh[i] = counter < s.limits.Refuse && s.window.add(counter)
		if fresh[i] {
			s.received++
		}
	}
}

// Opened records that a fresh datagram from an address has opened. The peer then counts as alive
// and the session as established, and datagrams go to that address from now on. Call it once for
// each batch and sender, but never for a batch of replays.
func (s *Session) Opened(from netip.Addr) {
	now := max(1, int64(s.clock().Sub(s.created)))
	if before := s.heard.Swap(now); time.Duration(now-before) > gapTime {
		s.gapBegin.Store(before)
		s.gapEnd.Store(now)
	}
	from = from.Unmap()
	if *s.addr.Load() != from {
		moved := from // a copy, so that only this one escapes to the heap
		s.addr.Store(&moved)
	}
	if s.pending.Load() {
		s.peer.confirm(s)
	}
}

// close ends the session in both directions.
func (s *Session) close() { s.closed.Store(true) }
