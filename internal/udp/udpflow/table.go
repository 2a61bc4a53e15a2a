// Package udpflow has the table of a process's UDP flows, and relays their datagrams (relay.go). A flow is the
// datagrams between one port of a client and one destination.
//
// Each published port, gateway, load balancer and forward has its own [Table]. Three limits apply: one for the process
// (shared.go), one for each table, and two thirds of a table for one client. At a limit, a new flow evicts another flow
// (evict.go); at the process's limit, the largest table loses a flow. So a client can send each DNS query from a new
// port, and no port can exclude another.
package udpflow

import (
	"cmp"
	"errors"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"
)

// Config describes a [Table]. Limit is required.
type Config[K comparable] struct {
	Limit int // number of flows
	// ClientOf returns the client of a flow, which gets at most two thirds of the
	// table. If nil, there is only one client, which may fill the table.
	ClientOf func(K) netip.Addr
	// PortOf returns the destination of a flow, if the table has several. The clients of one destination then cannot crowd
	// out the clients of another. PortOf may be nil.
	PortOf func(K) netip.AddrPort

	// UnansweredTimeout ends a flow without an answer after this silence of the client;
	// 0: 30 s. IdleTimeout ends any other silent flow; 0: 3 min, where RFC 4787 REQ-5
	// requires at least two. [NewShared] has 2 min as the default for UnansweredTimeout.
	UnansweredTimeout, IdleTimeout time.Duration
}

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

// A Table holds flows by their key. All methods are safe for concurrent use.
type Table[K comparable, F Flow] struct {
	cfg Config[K]

	mu        sync.Mutex
	closed    bool
	flows     map[K]F
	perClient map[netip.Addr]int
	pool      *pool // nil: the process's limit does not apply
	evicted   atomic.Uint64
}

// NewTable returns an empty table that stands alone. The caller has to expire its flows.
func NewTable[K comparable, F Flow](cfg Config[K]) *Table[K, F] {
	cfg.UnansweredTimeout = cmp.Or(cfg.UnansweredTimeout, 30*time.Second)
	cfg.IdleTimeout = cmp.Or(cfg.IdleTimeout, IdleTimeout)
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
	f, ok := t.flows[key]
	if shared, own := t.pool, len(t.flows); !ok && shared.isFull() {
		t.mu.Unlock() // the victim may be in any table
		if !shared.makeRoom(own) {
			return f, false, ErrFull
		}
		t.mu.Lock()
		f, ok = t.flows[key]
	}
	if ok {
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
	now := time.Now().UnixNano()
	f.activity().first.Store(now)
	f.activity().last.CompareAndSwap(0, now)
	t.flows[key] = f
	t.pool.resize(t, len(t.flows))
	t.perClient[t.client(key)]++
	t.mu.Unlock()
	if evict {
		old.Close()
	}
	return f, true, nil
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
	t.pool.resize(t, len(t.flows))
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
