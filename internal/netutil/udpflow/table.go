// Package udpflow provides the flow table of all UDP relays. A flow is the datagrams
// between one port of a client and one destination.
//
// A table has a limit, and one client gets at most two thirds of it, so that it cannot
// exclude others. When the table is full, a new flow evicts an old one. The table
// compares a few random flows and chooses the one that was silent for longest, as
// netfilter does. So a client can send each DNS query from a new port. Streams, in
// which the client has sent more after an answer, are evicted last, and only if they
// are silent. If there is none, the new flow is refused with [ErrFull].
package udpflow

import (
	"cmp"
	"errors"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ovnd/ovnd/internal/util/aligned"
)

// Config describes a [Table]. Limit is required.
type Config[K comparable] struct {
	Limit int // number of flows
	// ClientOf returns the client of a flow, which gets at most two thirds of the
	// table. If nil, there is only one client, which may fill the table.
	ClientOf func(K) netip.Addr

	// UnansweredTimeout ends a flow without an answer after this silence of the client;
	// 0: 30 s. IdleTimeout ends any other silent flow; 0: 3 min, where RFC 4787 REQ-5
	// requires at least two.
	UnansweredTimeout, IdleTimeout time.Duration
}

const (
	// sampleSize is the number of flows to compare when one must be evicted. Neighbours in a map can
	// all be new, so the search goes on to maxSampleSize while its choice still waits for an answer.
	sampleSize, maxSampleSize = 32, 128
	// minStreamIdle is how long a stream must be silent before it can be evicted.
	minStreamIdle = 10 * time.Second
)

var (
	// ErrFull means that there are too many flows, and none can be evicted.
	ErrFull = errors.New("too many UDP flows")
	// ErrClosed means that the table was closed.
	ErrClosed = errors.New("the UDP relay has ended")
)

// A Flow is an entry of a table: a pointer to a struct that embeds [Activity].
type Flow interface {
	comparable
	activity() *Activity
	// Close ends the flow. The table calls it for each flow that it removes on its own,
	// after the removal and without holding its lock.
	Close()
}

// Activity records the last use and the phase of a flow. Its methods are safe for
// concurrent use.
type Activity struct {
	last  atomic.Int64 // Unix time of the latest datagram in nanoseconds
	phase atomic.Uint32
}

// Phases of a flow.
const (
	unanswered uint32 = iota
	answered
	stream // the client has sent more after an answer
)

func (a *Activity) activity() *Activity { return a }

// Sent records a datagram from the client.
func (a *Activity) Sent() {
	a.last.Store(time.Now().UnixNano())
	if a.phase.Load() == answered {
		a.phase.Store(stream)
	}
}

// Received records a datagram for the client.
func (a *Activity) Received() {
	a.last.Store(time.Now().UnixNano())
	if a.phase.Load() == unanswered {
		a.phase.Store(answered)
	}
}

// Last returns the time of the last datagram.
func (a *Activity) Last() time.Time { return time.Unix(0, a.last.Load()) }

// Answered reports whether the client has received an answer.
func (a *Activity) Answered() bool { return a.phase.Load() != unanswered }

// A Table holds flows by their key. All methods are safe for concurrent use.
type Table[K comparable, F Flow] struct {
	cfg Config[K]

	mu        sync.Mutex
	closed    bool
	flows     map[K]F
	perClient map[netip.Addr]int
	evicted   atomic.Uint64
}

// NewTable returns an empty table.
func NewTable[K comparable, F Flow](cfg Config[K]) *Table[K, F] {
	cfg.UnansweredTimeout = cmp.Or(cfg.UnansweredTimeout, 30*time.Second)
	cfg.IdleTimeout = cmp.Or(cfg.IdleTimeout, 3*time.Minute)
	return &Table[K, F]{cfg: cfg, flows: make(map[K]F), perClient: make(map[netip.Addr]int)}
}

// Get returns the flow of key.
func (t *Table[K, F]) Get(key K) (f F, ok bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	f, ok = t.flows[key]
	return f, ok
}

// GetOrOpen returns the flow of key. If there is none it calls open to create one;
// isNew is then true. open runs with the table locked, so it must neither wait nor use
// the table. Besides open's errors there are [ErrFull] and [ErrClosed].
func (t *Table[K, F]) GetOrOpen(key K, open func() (F, error)) (f F, isNew bool, err error) {
	t.mu.Lock()
	if f, ok := t.flows[key]; ok {
		t.mu.Unlock()
		return f, false, nil
	}
	victim, evict, err := t.makeRoomLocked(key)
	if err == nil {
		f, err = open()
	}
	if err != nil {
		t.mu.Unlock()
		return f, false, err
	}
	var old F
	if evict {
		old = t.flows[victim]
		t.removeLocked(victim)
		t.evicted.Add(1)
	}
	f.activity().last.CompareAndSwap(0, time.Now().UnixNano())
	t.flows[key] = f
	t.perClient[t.client(key)]++
	t.mu.Unlock()
	if evict {
		old.Close()
	}
	return f, true, nil
}

// makeRoomLocked chooses the flow to evict for a new flow with key, if the table is full.
func (t *Table[K, F]) makeRoomLocked(key K) (victim K, evict bool, err error) {
	if t.closed {
		return victim, false, ErrClosed
	}
	client := t.client(key)
	ownFull := t.cfg.ClientOf != nil && t.perClient[client] >= Share(t.cfg.Limit)
	if !ownFull && len(t.flows) < t.cfg.Limit {
		return victim, false, nil
	}
	var (
		chosen *Activity
		seen   int
	)
	for k, f := range t.flows { // Go iterates in random order
		if ownFull && t.client(k) != client {
			continue // at most a third of the table
		}
		if a := f.activity(); chosen == nil || a.before(chosen) {
			victim, chosen = k, a
		}
		seen++
		goodEnough := seen >= sampleSize && chosen.Answered()
		if goodEnough || seen == maxSampleSize {
			break
		}
	}
	if chosen.phase.Load() == stream && time.Since(chosen.Last()) < minStreamIdle {
		return victim, false, ErrFull
	}
	return victim, true, nil
}

// before reports whether to evict a instead of b.
func (a *Activity) before(b *Activity) bool {
	if is, other := a.phase.Load() == stream, b.phase.Load() == stream; is != other {
		return other
	}
	return a.last.Load() < b.last.Load()
}

// Replace replaces f by next, if f is still in the table.
func (t *Table[K, F]) Replace(key K, f, next F) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if now, ok := t.flows[key]; !ok || now != f {
		return false
	}
	t.flows[key] = next
	return true
}

// Remove removes f, if it is still in the table, without closing it.
func (t *Table[K, F]) Remove(key K, f F) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if now, ok := t.flows[key]; !ok || now != f {
		return false
	}
	t.removeLocked(key)
	return true
}

// removeLocked removes the flow of key.
func (t *Table[K, F]) removeLocked(key K) {
	delete(t.flows, key)
	client := t.client(key)
	t.perClient[client]--
	if t.perClient[client] == 0 {
		delete(t.perClient, client)
	}
}

func (t *Table[K, F]) client(key K) netip.Addr {
	if t.cfg.ClientOf == nil {
		return netip.Addr{}
	}
	return t.cfg.ClientOf(key)
}

// CloseFunc removes and closes the flows for which ended returns true. ended is called
// with the table locked.
func (t *Table[K, F]) CloseFunc(ended func(F) bool) {
	var closing []F
	t.mu.Lock()
	for key, f := range t.flows {
		if ended(f) {
			t.removeLocked(key)
			closing = append(closing, f)
		}
	}
	t.mu.Unlock()
	for _, f := range closing {
		f.Close()
	}
}

// Expire closes the flows whose timeout has passed at the time now.
func (t *Table[K, F]) Expire(now time.Time) {
	t.CloseFunc(func(f F) bool {
		timeout := t.cfg.IdleTimeout
		if !f.activity().Answered() {
			timeout = t.cfg.UnansweredTimeout
		}
		return now.Sub(f.activity().Last()) >= timeout
	})
}

// ExpireUntil calls Expire every second until done is closed.
func (t *Table[K, F]) ExpireUntil(done <-chan struct{}) {
	for now := range aligned.Ticks(done, time.Second) {
		t.Expire(now)
	}
}

// Close closes all flows. Later calls of GetOrOpen return [ErrClosed].
func (t *Table[K, F]) Close() {
	t.mu.Lock()
	t.closed = true
	t.mu.Unlock()
	t.CloseFunc(func(F) bool { return true })
}

// Len returns the number of flows.
func (t *Table[K, F]) Len() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.flows)
}

// Evicted returns how many flows were closed to make room for others.
func (t *Table[K, F]) Evicted() uint64 { return t.evicted.Load() }

// Share returns the part of a limit that one client may use: two thirds, and at least
// one.
func Share(limit int) int { return max(limit*2/3, 1) }
