package crypto

import (
	"encoding/binary"
	"hash/maphash"
	"net/netip"
	"sync/atomic"
	"time"
)

// Under load, initiators must prove their address before the engine does the X25519
// operations. There are two or three for each message, and they are most of its cost.
// Rates are per second.
const (
	queueLen     = 256         // messages waiting for the engine
	cookiesLen   = 16          // waiting cookie replies: anybody can forge one, so they have a queue of their own
	loadedQueue  = 32          // waiting messages from which on the node is under load
	loadedRate   = 128         // initiations from which on it is, however few wait
	loadedTime   = time.Second // how long that lasts
	provenRate   = 256         // handshakes with a valid cookie, from addresses where gossip has a peer
	strangeRate  = 128         // the same from all other addresses
	answerRate   = 16          // responses to one initiation of ours that are processed
	answerBurst  = 32
	firstAnswers = callsPerSecond // responses to all initiations to nodes that have not authenticated
	strangeReply = 256            // cookie replies to addresses where gossip has no peer
	addressRate  = 20             // handshakes from one address
	addressBurst = 5
	addressCells = 1024 // rate limiters that all addresses share
)

// A gate limits the handshake messages that reach the engine, however many arrive. It runs
// on the goroutines that receive sealed traffic, so refusing a message costs as little as
// possible. It is safe for concurrent use and takes no lock.
type gate struct {
	start       time.Time
	repeated    repeats
	asked       pacer // initiations; beyond its rate the node is under load
	answers     pacer // responses of nodes that have not authenticated
	members     quota // for addresses where gossip has peers
	strangers   quota // for all other addresses
	loadedUntil atomic.Int64
	peerAddrs   atomic.Pointer[map[netip.Addr]bool] // where gossip has peers
}

// A quota holds the rate limits of a group of senders under load.
type quota struct {
	cookie  *limiter // cookie replies
	replies pacer    // cookie replies to all addresses of the group; strangers only
	rate    *limiter // handshakes with a valid cookie
	proven  pacer    // the same, from all addresses of the group
}

func newQuota() quota { return quota{cookie: newLimiter(), rate: newLimiter()} }

func (g *gate) init(now time.Time) {
	g.start, g.members, g.strangers = now, newQuota(), newQuota()
	g.repeated.seed = maphash.MakeSeed()
	g.peerAddrs.Store(new(map[netip.Addr]bool))
}

// at converts a time to the monotonic nanoseconds that pacers use.
func (g *gate) at(now time.Time) int64 { return int64(now.Sub(g.start)) }

// load marks the node as under load.
func (g *gate) load(now int64) { g.loadedUntil.Store(now + int64(loadedTime)) }

// loaded reports whether the node is under load: initiators must prove their address.
func (g *gate) loaded(now int64) bool { return now < g.loadedUntil.Load() }

// initiation decides about an initiation with a valid mac1. If demand is true, answer it
// with a cookie only. Without load mac2 is ignored: otherwise a member on the path could
// keep two nodes apart with forged cookies.
func (g *gate) initiation(c *macChecker, from netip.Addr, m initiation, now time.Time) (r Refusal, demand bool) {
	if g.repeated.before(m) {
		return RefusedReplay, false
	}
	t := g.at(now)
	if !g.asked.allow(loadedRate, loadedRate, t) {
		g.load(t)
	}
	if !g.loaded(t) {
		return refusedNot, false
	}
	q, rate, stranger := &g.members, provenRate, !(*g.peerAddrs.Load())[from]
	if stranger {
		q, rate = &g.strangers, strangeRate
	}
	if c.checkMAC2(m, from, now) {
		if !q.rate.allow(from, t) || !q.proven.allow(rate, rate, t) {
			return RefusedRate, false
		}
		return refusedNot, false
	}
	if !q.cookie.allow(from, t) {
		return RefusedRate, false
	}
	if stranger && !q.replies.allow(strangeReply, strangeReply, t) {
		return RefusedRate, false
	}
	return refusedNot, true
}

// pendingHandshake is a handshake that this node started. Its addressee, or a member that
// sees the index on the path, can make the node process forged responses. So responses from
// nodes that have not authenticated yet have a rate limit of their own: members can invent
// such nodes in gossip.
type pendingHandshake struct {
	unauthenticated bool // the node it goes to has never authenticated
	pacer           pacer
}

// response decides about a response to the pending handshake a.
func (g *gate) response(a *pendingHandshake, now int64) Refusal {
	if !a.pacer.allow(answerRate, answerBurst, now) {
		return RefusedRate
	}
	if a.unauthenticated && !g.answers.allow(firstAnswers, firstAnswers, now) {
		return RefusedRate
	}
	return refusedNot
}

// A pacer is a rate limiter without a lock: the virtual scheduling algorithm of ITU-T I.371
// (GCRA). golang.org/x/time/rate takes a mutex, which a flood would contend for. It is safe
// for concurrent use.
type pacer struct{ due atomic.Int64 } // when the next event is on time, in ns

func (p *pacer) allow(rate, burst int, now int64) bool {
	each := int64(time.Second) / int64(rate)
	most := now + int64(burst)*each
	for {
		was := p.due.Load()
		// was is later than most only if the clock went back.
		due := min(max(was, now), most)
		ok := due+each <= most
		if ok {
			due += each
		}
		if due == was || p.due.CompareAndSwap(was, due) {
			return ok
		}
	}
}

// A limiter is a rate limiter for each address, in constant memory: addresses share cells
// by a hash with a secret seed. An IPv6 address counts as its /64, since one host can use all
// addresses of it.
type limiter struct {
	seed  maphash.Seed
	cells [addressCells]pacer
}

func newLimiter() *limiter { return &limiter{seed: maphash.MakeSeed()} }

func (l *limiter) allow(from netip.Addr, now int64) bool {
	if from.Is6() {
		prefix, _ := from.WithZone("").Prefix(64) // cannot fail for an IPv6 address
		from = prefix.Addr()
	}
	return l.cells[maphash.Comparable(l.seed, from)%addressCells].allow(addressRate, addressBurst, now)
}

// repeats remembers recent initiations by their mac1. A sender never repeats one. Without
// this, someone who replays a node's initiations would use up the limits of its address.
type repeats struct {
	seed  maphash.Seed
	cells [addressCells]atomic.Uint64 // the first half of a mac1
}

// before reports whether m was seen recently, and remembers it.
func (r *repeats) before(m initiation) bool {
	mac := m.mac1()
	half := binary.BigEndian.Uint64(mac[:])
	return r.cells[maphash.Bytes(r.seed, mac[:])%addressCells].Swap(half) == half
}
