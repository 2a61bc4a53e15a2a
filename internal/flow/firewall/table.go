package firewall

import (
	"net/netip"
	"sync"
	"sync/atomic"

	"github.com/ovnd/ovnd/internal/flow/flowtrack"
)

// maxFlows limits the flows of one port. Each takes about 80 bytes.
const maxFlows = 1 << 18

type key = flowtrack.Key

// A state is the rules' verdict on a flow.
type state uint8

const (
	allowed   state = iota
	denied          // by rules that changed after the flow began
	undecided       // the rules no longer know its source: its next packet asks them again
	fresh           // not in the table yet
)

// An entry is a flow in the table.
type entry struct {
	last      uint32 // time of its last packet, by the table's clock
	client    clientAddr
	state     state
	progress  flowtrack.Progress
	opener    flowtrack.Opener
	tentative bool  // the filter may have missed the first packet, so Adopt may correct opener
	probes    uint8 // sent to end a denied TCP connection
}

// timeout returns the seconds of silence that end the flow.
func (e entry) timeout(k key) uint32 {
	timeout := e.progress.Timeout(k.IsTCP())
	switch {
	case !k.IsTCP() && e.opener == flowtrack.Remote:
		return flowtrack.BriefTimeout // the rules decide again about the client's next datagram
	case e.state == denied:
		return min(timeout, flowtrack.TransitoryTimeout)
	}
	return timeout
}

// owner returns the address whose share of the table the flow uses: the opener's address, if the opener is known.
func (e entry) owner(k key) netip.Addr {
	if e.opener == flowtrack.Local {
		return k.Local().Addr()
	}
	return k.Remote().Addr()
}

// A table has the flows of one port. A packet of a known flow takes the read lock, and the write lock at most
// once a second.
type table struct {
	clock   atomic.Uint32 // seconds since the start
	reviews atomic.Uint32 // counts the calls of Review

	mu          sync.RWMutex
	limit       int
	flows       map[key]entry
	opened      counts     // flows by the address that opened them
	peers       counts     // allowed flows, by remote address
	greediest   netip.Addr // the opener with most flows
	greediestAt uint32     // when greediest was determined, plus one
}

type counts map[netip.Addr]int

func (c counts) add(addr netip.Addr, n int) {
	c[addr] += n
	if c[addr] == 0 {
		delete(c, addr)
	}
}

func (t *table) init(limit int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.limit = limit
	t.flows, t.opened, t.peers = make(map[key]entry), make(counts), make(counts)
}

// continueFlow records a packet in its flow. It returns false if there is no such flow.
func (t *table) continueFlow(p *packet) (entry, bool) {
	now := t.clock.Load()
	t.mu.RLock()
	e, ok := t.flows[p.key]
	t.mu.RUnlock()
	ok = ok && p.belongsTo(e)
	upToDate := e.last == now && e.progress.Has(p.progress)
	if !ok || upToDate {
		return e, ok
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	e, ok = t.flows[p.key]
	if ok {
		e.last, e.progress = now, e.progress|p.progress
		t.flows[p.key] = e
	}
	return e, ok
}

// hasPeer reports whether there is an allowed flow with a remote address.
func (t *table) hasPeer(addr netip.Addr) bool {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.peers[addr] > 0
}

// An addResult says whether a flow is in the table.
type addResult uint8

const (
	added addResult = iota
	tableFull
	outdated
)

// add adds a flow or replaces it. review is the number of reviews before the rules were asked about it.
func (t *table) add(k key, e entry, review uint32) addResult {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.reviews.Load() != review {
		return outdated
	}
	e.last = t.clock.Load()
	if was, ok := t.flows[k]; ok {
		t.removeLocked(k, was)
	} else if len(t.flows) >= t.limit && !t.makeRoomLocked(e.owner(k)) {
		return tableFull
	}
	t.insertLocked(k, e)
	return added
}

// makeRoomLocked evicts a flow of the address that has opened the most flows. It returns false if opener is that address.
func (t *table) makeRoomLocked(opener netip.Addr) bool {
	now := t.clock.Load() + 1
	overtaken := t.opened[t.greediest] <= t.opened[opener] && t.greediest != opener
	if t.greediestAt != now || overtaken {
		t.greediestAt = now
		for addr, n := range t.opened {
			if n > t.opened[t.greediest] {
				t.greediest = addr
			}
		}
	}
	if t.opened[t.greediest] <= t.opened[opener] {
		return false
	}
	for k, e := range t.flows {
		if e.owner(k) == t.greediest {
			t.removeLocked(k, e)
			break
		}
	}
	return true
}

func (t *table) insertLocked(k key, e entry) {
	t.flows[k] = e
	t.countLocked(k, e, 1)
}

func (t *table) removeLocked(k key, e entry) {
	delete(t.flows, k)
	t.countLocked(k, e, -1)
}

func (t *table) countLocked(k key, e entry, n int) {
	t.opened.add(e.owner(k), n)
	if e.state == allowed {
		t.peers.add(k.Remote().Addr(), n)
	}
}

// flowsPerTurn is how many flows update visits before packets get the lock.
const flowsPerTurn = 256

// update replaces each flow by the result of change, and removes it if keep is false.
func (t *table) update(change func(key, entry) (e entry, keep bool)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	visited := 0
	for k, was := range t.flows {
		switch e, keep := change(k, was); {
		case !keep:
			t.removeLocked(k, was)
		case e != was:
			t.countLocked(k, was, -1)
			t.insertLocked(k, e)
		}
		visited++
		if visited%flowsPerTurn == 0 {
			t.mu.Unlock()
			t.mu.Lock() // others run in between
		}
	}
}
