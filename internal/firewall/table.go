package firewall

import (
	"sync"
	"sync/atomic"
)

// maxFlows limits the flows of one port. Each takes about 50 bytes.
const maxFlows = 1 << 18

// Seconds of silence after which a flow is forgotten (RFC 5382, RFC 4787). The next packet of an inbound flow is
// decided anew, so those can be short.
const (
	closedTimeout     = 5
	inboundTimeout    = 30 // other protocols than TCP
	unansweredTimeout = 120
	outboundTimeout   = 180 // other protocols than TCP
	halfClosedTimeout = 2*60*60 + 4*60
	openTimeout       = 5 * 24 * 60 * 60
)

// A state is a set of facts about a flow.
type state uint8

const (
	inbound state = 1 << iota // the remote end has opened it
	seenIn
	seenOut
	finIn
	finOut
	denied  // the rules have forbidden it after its start
	guessed // nobody saw the SYN, so the direction may be wrong
)

func openedBy(f Flow) state {
	if f.Inbound {
		return inbound
	}
	return 0
}

// An entry is a flow in the table.
type entry struct {
	last   uint32 // time of its last packet, by the table's clock
	state  state
	probes uint8 // sent to end a denied TCP connection
}

func (e entry) has(s state) bool { return e.state&s == s }

// timeout returns the seconds of silence that end the flow.
func (e entry) timeout(k key) uint32 {
	switch tcp := k.isTCP(); {
	case e.has(finIn | finOut):
		return closedTimeout
	case !tcp && e.has(inbound):
		return inboundTimeout
	case !e.has(seenIn|seenOut) || e.has(denied):
		return unansweredTimeout
	case !tcp:
		return outboundTimeout
	case e.state&(finIn|finOut) != 0:
		return halfClosedTimeout
	}
	return openTimeout
}

// opener returns the address that has opened the flow.
func (e entry) opener(k key) [4]byte {
	if e.has(inbound) {
		return k.remote
	}
	return k.local
}

// A table has the flows of one port. A packet of a known flow takes the read lock, and the write lock at most
// once a second.
type table struct {
	clock   atomic.Uint32 // seconds since the start
	reviews atomic.Uint32 // counts the calls of Review

	mu          sync.RWMutex
	limit       int
	flows       map[key]entry
	opened      counts  // flows by the address that opened them
	peers       counts  // flows that are not denied, by remote address
	greediest   [4]byte // the opener with most flows
	greediestAt uint32  // the time of that finding, plus one
}

type counts map[[4]byte]int

func (c counts) add(addr [4]byte, n int) {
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
	now, marks := t.clock.Load(), p.marks()
	t.mu.RLock()
	e, ok := t.flows[p.key]
	t.mu.RUnlock()
	ok = ok && p.belongsTo(e)
	if !ok || e.last == now && e.has(marks) {
		return e, ok
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	e, ok = t.flows[p.key]
	if ok {
		e.last, e.state = now, e.state|marks
		t.flows[p.key] = e
	}
	return e, ok
}

// hasPeer reports whether there is an allowed flow with a remote address.
func (t *table) hasPeer(addr [4]byte) bool {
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
func (t *table) add(k key, s state, review uint32) addResult {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.reviews.Load() != review {
		return outdated
	}
	e := entry{last: t.clock.Load(), state: s}
	if was, ok := t.flows[k]; ok {
		t.removeLocked(k, was)
	} else if len(t.flows) >= t.limit && !t.makeRoomLocked(e.opener(k)) {
		return tableFull
	}
	t.insertLocked(k, e)
	return added
}

// makeRoomLocked forgets a flow of the address that has opened most. It returns false if that is opener.
func (t *table) makeRoomLocked(opener [4]byte) bool {
	if now := t.clock.Load() + 1; t.greediestAt != now || t.opened[t.greediest] <= t.opened[opener] && t.greediest != opener {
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
		if e.opener(k) == t.greediest {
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
	t.opened.add(e.opener(k), n)
	if !e.has(denied) {
		t.peers.add(k.remote, n)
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
