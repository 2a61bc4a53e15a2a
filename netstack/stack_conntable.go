package netstack

import (
	"net/netip"
	"sync"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip/stack"

	"github.com/ovnd/ovnd/internal/packet/ip6"
	"github.com/ovnd/ovnd/internal/udp/udpflow"
	"github.com/ovnd/ovnd/netstack/stacklink"
)

// A connTable contains the TCP connections of one stack, including those that are not
// established yet. It limits both, per client and in total.
type connTable[C tcpConn] struct {
	maxPending, maxConns int // one client gets at most two thirds of each

	mu        sync.Mutex
	closed    bool
	pending   map[stack.TransportEndpointID]*pendingConn
	open      map[C]struct{}
	perClient map[netip.Addr]*clientUse
}

// A tcpConn is an entry of a table.
type tcpConn interface {
	comparable
	// sender returns the client's address. The zero Addr stands for clients outside the
	// network, which have no limit per client.
	sender() netip.Addr
	// reset resets the connection, and calls connTable.remove.
	reset()
	// opened and closed are each called once, with the table locked.
	opened()
	closed()
}

// A pendingConn is a connection that is not established yet.
type pendingConn struct {
	client    netip.Addr
	seq       uint32    // of the client's SYN: ICMP errors quote it
	answering time.Time // when the handshake with the client began; zero: the backend is still being dialed
}

type clientUse struct{ pending, open int }

// An admission is the decision about a SYN.
type admission uint8

const (
	admitted admission = iota
	repeated           // the connection is already pending
	refused            // a limit is reached, or the stack is closing
)

func newConnTable[C tcpConn](maxPending, maxConns int) *connTable[C] {
	return &connTable[C]{
		maxPending: maxPending, maxConns: maxConns,
		pending:   make(map[stack.TransportEndpointID]*pendingConn),
		open:      make(map[C]struct{}),
		perClient: make(map[netip.Addr]*clientUse),
	}
}

// admit makes a connection pending unless a limit is reached. If it returns admitted it
// has added one to work, for which the caller must call Done.
func (t *connTable[C]) admit(id stack.TransportEndpointID, seq uint32, work *sync.WaitGroup) admission {
	client := ip6.BridgeAddr(stacklink.FromAddr(id.RemoteAddress))
	t.mu.Lock()
	defer t.mu.Unlock()
	if _, ok := t.pending[id]; ok {
		return repeated
	}
	defer t.tidyLocked(client)
	u := t.useLocked(client)
	switch {
	case t.closed,
		len(t.pending) >= t.maxPending, u.pending >= udpflow.Share(t.maxPending),
		len(t.pending)+len(t.open) >= t.maxConns, u.pending+u.open >= udpflow.Share(t.maxConns):
		return refused
	}
	t.pending[id] = &pendingConn{client: client, seq: seq}
	u.pending++
	work.Add(1) // under the lock, so that nothing is added after close
	return admitted
}

// useLocked returns the counters of a client. The caller calls tidyLocked
// afterwards.
func (t *connTable[C]) useLocked(client netip.Addr) *clientUse {
	u := t.perClient[client]
	if u == nil {
		u = &clientUse{}
		t.perClient[client] = u
	}
	return u
}

// tidyLocked removes the counters of a client without connections.
func (t *connTable[C]) tidyLocked(client netip.Addr) {
	if u := t.perClient[client]; u != nil && *u == (clientUse{}) {
		delete(t.perClient, client)
	}
}

// isPending reports whether the connection id is pending.
func (t *connTable[C]) isPending(id stack.TransportEndpointID) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.pending[id] != nil
}

// answer records that the handshake with the client has begun.
func (t *connTable[C]) answer(id stack.TransportEndpointID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if p := t.pending[id]; p != nil {
		p.answering = time.Now()
	}
}

// removePending removes the pending connection id, which has been opened or has failed. It
// returns the sequence number of its SYN.
func (t *connTable[C]) removePending(id stack.TransportEndpointID) (seq uint32) {
	t.mu.Lock()
	defer t.mu.Unlock()
	p := t.pending[id]
	if p == nil {
		return 0
	}
	delete(t.pending, id)
	t.perClient[p.client].pending--
	t.tidyLocked(p.client)
	return p.seq
}

// overdue returns the pending connections whose handshake with the client began before
// limit.
func (t *connTable[C]) overdue(limit time.Time) []stack.TransportEndpointID {
	t.mu.Lock()
	defer t.mu.Unlock()
	var ids []stack.TransportEndpointID
	for id, p := range t.pending {
		if !p.answering.IsZero() && p.answering.Before(limit) {
			ids = append(ids, id)
		}
	}
	return ids
}

// add adds an open connection. It returns false if the table is closed.
func (t *connTable[C]) add(c C) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed {
		return false
	}
	t.open[c] = struct{}{}
	if client := c.sender(); client.IsValid() {
		t.useLocked(client).open++
	}
	c.opened()
	return true
}

// full reports whether the limit of connections from outside the network is reached.
func (t *connTable[C]) full() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.closed || len(t.pending)+len(t.open) >= t.maxConns
}

// remove removes a connection that has ended. Further calls do nothing.
func (t *connTable[C]) remove(c C) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if _, ok := t.open[c]; !ok {
		return
	}
	delete(t.open, c)
	c.closed()
	if client := c.sender(); client.IsValid() {
		t.perClient[client].open--
		t.tidyLocked(client)
	}
}

func (t *connTable[C]) count() (open, pending int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.open), len(t.pending)
}

// reset resets the open connections that which selects. which is called with the table
// locked.
func (t *connTable[C]) reset(which func(C) bool) { t.each(which, C.reset) }

// each calls do for the open connections that which selects. which is called with the
// table locked.
func (t *connTable[C]) each(which func(C) bool, do func(C)) {
	var chosen []C
	t.mu.Lock()
	for c := range t.open {
		if which(c) {
			chosen = append(chosen, c)
		}
	}
	t.mu.Unlock()
	for _, c := range chosen {
		do(c)
	}
}

// close resets all connections and refuses new ones.
func (t *connTable[C]) close() {
	t.mu.Lock()
	t.closed = true
	t.mu.Unlock()
	t.reset(func(C) bool { return true })
}
