package vip

import (
	"math/rand/v2"
	"net/netip"
	"sync"
	"sync/atomic"
)

const (
	// maxFlows limits the flows of a switch. UDP may have half of them, and one
	// port two thirds of either.
	maxFlows = 64 << 10
	// maxJobs limits the queued jobs.
	maxJobs = 1024
)

// Tables holds the state that the tables of a switch share. All methods are safe
// for concurrent use.
type Tables struct {
	seed          uint64
	limit         int64
	clock         atomic.Uint32 // seconds; 0 is never
	count         atomic.Int64
	udp           atomic.Int64
	full          atomic.Uint64
	begun         atomic.Uint64
	jobs          chan Job
	store         store                                                // see Persist
	awaitsSession func(owner any, backend netip.Addr) bool             // see Hold; may be nil
	hasFault      func(owner any, client, backend netip.AddrPort) bool // see Excuse; may be nil

	mu     sync.Mutex
	tables map[*Table]struct{}
}

// Stats holds the counters of all tables.
type Stats struct {
	Flows int    `json:"flows"` // now
	UDP   int    `json:"udp"`   // of them
	Limit int    `json:"limit"` // of flows
	Begun uint64 `json:"begun"` // in all
	Full  uint64 `json:"full"`  // flows that the proxy carries because a table was full
}

// NewTables returns an empty set of NAT tables.
func NewTables() *Tables {
	t := &Tables{
		seed: rand.Uint64(), limit: maxFlows,
		jobs: make(chan Job, maxJobs), tables: make(map[*Table]struct{}),
	}
	t.clock.Store(1)
	return t
}

// Stats returns the counters of all tables.
func (a *Tables) Stats() Stats {
	return Stats{
		Flows: int(a.count.Load()), UDP: int(a.udp.Load()), Limit: int(a.limit),
		Begun: a.begun.Load(), Full: a.full.Load(),
	}
}

// New returns a table for a port. owner stands for the port in calls to [Owner] and
// [Job.Owner]. Call Close when the port is closed.
func (a *Tables) New(owner any) *Table {
	t := &Table{tables: a, owner: owner, fragments: new(fragments)}
	a.mu.Lock()
	a.tables[t] = struct{}{}
	a.mu.Unlock()
	return t
}

// Hold registers a callback that reports whether the switch is still queueing
// packets to a backend. Such a backend is not treated as unresponsive. Call Hold
// before New; the callback runs on the packet path.
func (a *Tables) Hold(held func(owner any, backend netip.Addr) bool) { a.awaitsSession = held }

// Excuse registers a callback that reports whether a fault applies to a TCP connection. Its backend
// may then be silent for any time: a retry at the next one or a reset would hide the fault, and other
// clients would skip a healthy backend. Call Excuse before New; the callback runs on the packet path.
func (a *Tables) Excuse(hasFault func(owner any, client, backend netip.AddrPort) bool) {
	a.hasFault = hasFault
}

// Jobs returns the queue of jobs. The caller runs them, see [Job.Run].
func (a *Tables) Jobs() <-chan Job { return a.jobs }

// reserve takes room for one flow of t, whose lock is held; release returns it.
func (a *Tables) reserve(t *Table, tcp bool) bool {
	share := func(limit int64) int64 { return max(limit*2/3, 1) }
	if int64(t.live.Load()) >= share(a.limit) ||
		!tcp && (a.udp.Load() >= a.limit/2 || int64(t.udp.Load()) >= share(a.limit/2)) {
		a.full.Add(1)
		return false
	}
	if a.count.Add(1) > a.limit {
		a.count.Add(-1)
		a.full.Add(1)
		return false
	}
	t.live.Add(1)
	if !tcp {
		a.udp.Add(1)
		t.udp.Add(1)
	}
	a.begun.Add(1)
	return true
}

func (a *Tables) release(t *Table, tcp bool) {
	a.count.Add(-1)
	t.live.Add(-1)
	if !tcp {
		a.udp.Add(-1)
		t.udp.Add(-1)
	}
}

// An Owner answers the tables' questions while they expire flows.
type Owner interface {
	// Has reports whether the endpoint with an ID has the address on the network of
	// a table's owner. known is false if the network does not exist.
	Has(owner any, addr netip.Addr, endpointID string) (has, known bool)
	// Reset delivers a reset, or a fragment that has waited, to the sandbox of a table's
	// owner. frame begins with metadata and is lent.
	Reset(owner any, frame []byte)
	// IsLost reports whether an endpoint is missing only because its node is silent. The ID of a restored flow's
	// endpoint may be "".
	IsLost(owner any, addr netip.Addr, endpointID string) bool
	// Resume returns the backend of a restored flow: the one with an address, of the service with a VIP on the network
	// of a table's owner. It returns nil if it knows none yet.
	Resume(owner any, vip, backend netip.Addr) Backend
}

// Look removes flows that had no packet for too long, or whose backend is gone. now
// is a clock in seconds. Call it every second and when a network has changed, from
// one goroutine at a time.
func (a *Tables) Look(now uint32, o Owner) {
	if was := a.clock.Swap(max(now, 1)); was <= claimTimeout && now > claimTimeout {
		a.store.DropPrevious()
	}
	a.mu.Lock()
	all := make([]*Table, 0, len(a.tables))
	for t := range a.tables {
		if t.live.Load() > 0 || t.fragments.holdsAny() {
			all = append(all, t)
		}
	}
	a.mu.Unlock()
	for _, t := range all {
		t.expire(now, o)
		for frame := t.fragments.takeOverdue(now); frame != nil; frame = t.fragments.takeOverdue(now) {
			o.Reset(t.owner, frame)
		}
	}
}
