package udpflow

import (
	"cmp"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ovnd/ovnd/internal/proc/budget"
	"github.com/ovnd/ovnd/internal/wakeup"
)

const (
	// MaxFlows limits the flows of the process that need no socket.
	MaxFlows = 32 << 10
	// MaxPartFlows limits the flows of one [Table], and all flows that have a socket.
	MaxPartFlows = 16 << 10
	// IdleTimeout ends a silent flow that has had an answer.
	IdleTimeout = 3 * time.Minute
	// UnansweredTimeout ends a silent flow that has had no answer. RFC 4787 REQ-5 requires two minutes.
	UnansweredTimeout = 2 * time.Minute
)

// The process's table has two pools, because descriptors are scarcer than memory. An idle flow keeps its
// socket for minutes, so these flows get a quarter of the descriptors.
var (
	plainFlows  = &pool{limit: func() int { return MaxFlows }}
	socketFlows = &pool{limit: func() int { return min(MaxPartFlows, budget.MaxDescriptors()/4) }}
)

// NewShared returns an empty table that counts toward the process's limit. Its flows expire by themselves. The default
// for cfg.Limit is MaxPartFlows.
func NewShared[K comparable, F Flow](cfg Config[K]) *Table[K, F] {
	cfg.Limit, cfg.UnansweredTimeout = cmp.Or(cfg.Limit, MaxPartFlows), cmp.Or(cfg.UnansweredTimeout, UnansweredTimeout)
	t := NewTable[K, F](cfg)
	t.pool = plainFlows
	return t
}

// UseSockets records that the flows of a shared table have a socket each.
func UseSockets[K comparable, F Flow](t *Table[K, F]) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.pool == plainFlows {
		t.pool.resize(t, 0)
		t.pool = socketFlows
		t.pool.resize(t, len(t.flows))
	}
}

// A member is a table, whatever its types are.
type member interface {
	Expire(now time.Time)
	// evict closes one flow, which may be a stream in use if force is set. It reports whether it has found one.
	evict(force bool) bool
}

// A pool limits the sum of its members' flows, and expires them. Members call the pool while they hold their lock, so
// the pool must not hold its own lock when it calls a member. A nil pool does nothing.
type pool struct {
	limit func() int
	room  atomic.Int64 // the limit as last read; reading it may take a system call
	flows atomic.Int64

	mu      sync.Mutex
	sizes   map[member]int // of the members that have flows
	largest member         // may be out of date until the next expiry, if that member has shrunk
	stop    chan struct{}  // ends the goroutine that expires flows
}

// resize records the number of a member's flows.
func (p *pool) resize(m member, flows int) {
	if p == nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.sizes) == 0 {
		if flows == 0 {
			return
		}
		p.room.Store(int64(p.limit()))
		p.sizes, p.stop = make(map[member]int), make(chan struct{})
		go p.expireUntil(p.stop)
	}
	p.flows.Add(int64(flows - p.sizes[m]))
	if p.sizes[m] = flows; flows > p.sizes[p.largest] {
		p.largest = m
	}
	if flows == 0 {
		delete(p.sizes, m)
	}
	if len(p.sizes) == 0 {
		close(p.stop)
		p.largest = nil
	}
}

func (p *pool) isFull() bool { return p != nil && p.flows.Load() >= max(p.room.Load(), 1) }

// makeRoom evicts a flow of the largest member. own is the number of flows of the member that needs the room. A stream
// in use is evicted only if that makes the shares more even.
func (p *pool) makeRoom(own int) bool {
	p.mu.Lock()
	if p.sizes[p.largest] == 0 {
		p.findLargestLocked()
	}
	largest, size := p.largest, p.sizes[p.largest]
	p.mu.Unlock()
	return size == 0 || largest.evict(size > 2*own)
}

func (p *pool) findLargestLocked() {
	for m, size := range p.sizes {
		if size > p.sizes[p.largest] {
			p.largest = m
		}
	}
}

func (p *pool) expireUntil(stop <-chan struct{}) {
	for now := range wakeup.AlignedTicks(stop, time.Second) {
		p.room.Store(int64(p.limit()))
		p.mu.Lock()
		p.findLargestLocked()
		members := maps.Clone(p.sizes)
		p.mu.Unlock()
		for m := range members {
			m.Expire(now)
		}
	}
}
