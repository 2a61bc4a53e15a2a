package vip

import (
	"sync/atomic"
	"time"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/flowtrack"
)

// States of a flow, as bits. A TCP flow without any waits for the answer to its
// SYN.
const (
	open    uint32 = 1 << iota // the backend has sent a SYN-ACK; or the flow is UDP
	finOut                     // the client has sent FIN
	finIn                      // the backend has sent FIN
	reset                      // the last segment was a reset
	exact                      // and had the sequence number that its receiver expects
	replied                    // of UDP: the backend has answered
	ended                      // the flow was removed from the table
)

// goneDelay is how many seconds a connection outlives the endpoint of its backend.
const goneDelay = 5

const (
	// answerWait is the minimum time that a backend has for its SYN-ACK before a
	// repeated SYN of the client goes to the next one. Linux repeats a SYN after 1 s.
	answerWait = 500 * time.Millisecond
	// sessionWait is the same for a backend whose SYN the switch still queues, because
	// there is no session with its node yet. Linux repeats its SYN for the second time
	// after 2 s, or before 6.5 after 3 s.
	sessionWait = 2 * time.Second
	// retryWait is how long the next backend has after one did not answer; then the
	// table repeats the SYN itself. Each further backend has half of that time, but at
	// least minRetryWait.
	retryWait    = 250 * time.Millisecond
	minRetryWait = 100 * time.Millisecond
	// lastWait is how long a backend has if no other is left. The proxy waits as long.
	lastWait = 12 * time.Second
	// maxSYN is the size of the largest SYN that is copied, with metadata: headers with
	// all options.
	maxSYN = 138
	// maxPorts is the number of source ports to try for a flow whose own port is in
	// use.
	maxPorts = 32
	// maxRemaps is how many more ports to try for the SYN to a backend if the client
	// has a direct connection to it from the first.
	maxRemaps = 4
	// maxTCPWindow is the largest TCP window (RFC 7323 §2.3).
	maxTCPWindow = 1 << 30
)

// A flow is one TCP connection, or the datagrams between two ports. Packets read it
// without a lock, so only the atomic fields ever change: a flow that moves to
// another backend is replaced by a new one.
type flow struct {
	table     *Table
	outKey    key // of the client's packets, before NAT
	inKey     key // of the packets to the client, before reverse NAT
	outHash   uint32
	inHash    uint32
	toBackend flowtrack.Rewrite
	toClient  flowtrack.Rewrite
	backend   Backend // nil: not to a VIP, but from another source port (see Table.outClash)
	attempt   Attempt // nil in a restored flow
	isn       uint32  // the client's initial sequence number
	restored  bool    // from the previous process, see Tables.Restore
	state     atomic.Uint32
	lastSeen  atomic.Uint32 // time of the last packet, by the clock of Tables
	ack       atomic.Uint32 // the client's last acknowledgment
	acked     atomic.Uint32 // the backend's last acknowledgment
	outEnd    atomic.Uint32 // the sequence number after the client's FIN
	inEnd     atomic.Uint32 // the sequence number after the backend's FIN
	reported  atomic.Bool   // a job about the flow is queued
	rejected  atomic.Bool   // a fault has refused it: see Table.Refuse
	unacked   atomic.Bool   // the client has sent data or FIN since the backend's last segment

	// Guarded by Table.mu.
	asked     time.Time // when the backend got its SYN
	isLast    bool      // no other backend is left, and the timer of waitForLast runs
	silent    int       // backends that did not answer before this one
	remaps    int       // ports that were tried with this backend
	faulted   bool      // its last SYN has met a fault
	failed    bool      // Backend.Failed was called
	syn       []byte    // a copy of the SYN behind its metadata; nil: too long
	dropped   bool      // the flow no longer counts towards the limit
	goneSince uint32    // when Table.expire found the backend's endpoint removed; 0: see endpointGone
}

// touch records that a packet came.
func (f *flow) touch() {
	if now := f.table.tables.clock.Load(); f.lastSeen.Load() != now {
		f.lastSeen.Store(now)
	}
}

// translate applies one of the flow's rewrites, as [flowtrack.Rewrite.Apply] does. Later fragments of p get the same.
func (f *flow) translate(p *packet, c *flowtrack.Rewrite, end flowtrack.End) {
	if p.MoreFragments {
		f.table.noteFirstFragment(p, f)
	}
	c.Apply(&p.Parsed, end)
}

// timeout returns how many seconds without a packet end the flow.
func (f *flow) timeout() uint32 {
	s := f.state.Load()
	if !f.outKey.IsTCP() {
		switch {
		case s&replied != 0:
			return flowtrack.AnsweredTimeout
		case f.outKey.RemotePort < 1024: // RFC 4787 REQ-5 a
			return flowtrack.BriefTimeout
		}
		return flowtrack.UnansweredTimeout
	}
	switch {
	case s&exact != 0 || f.isClosed(s):
		return flowtrack.ClosedTimeout
	case s&open == 0, s&reset != 0, s&(finOut|finIn) == finOut|finIn: // the receiver may have ignored the reset
		return flowtrack.TransitoryTimeout
	case s&(finOut|finIn) != 0:
		return flowtrack.HalfClosedTimeout
	}
	return flowtrack.EstablishedTimeout
}

// isClosed reports whether each side has acknowledged the other's FIN.
func (f *flow) isClosed(state uint32) bool {
	return state&finOut != 0 && state&finIn != 0 && f.ack.Load() == f.inEnd.Load() && f.acked.Load() == f.outEnd.Load()
}

// track follows the end of a connection. p is a segment without SYN, expected is the
// receiver's last acknowledgment, fin is the state bit for the sender's FIN, and end
// stores the sequence number after that.
//
// A reset ends the connection only if its receiver accepts it, which requires the exact
// sequence number. Inside the window the receiver answers with an ACK, and outside it
// ignores the reset (RFC 5961 §3.2). So any later segment shows that the connection
// continues.
func (f *flow) track(p *packet, expected, fin uint32, end *atomic.Uint32) {
	tcp := p.TCP()
	flags := tcp.Flags()
	switch {
	case flags&encap.TCPFlagRST != 0:
		switch ahead := int32(tcp.Seq() - expected); {
		case ahead == 0:
			f.setAndSave(reset | exact)
		case ahead > 0 && ahead <= maxTCPWindow, f.restored && expected == 0: // no acknowledgment seen yet
			f.setAndSave(reset)
		}
		return
	case flags&encap.TCPFlagFIN != 0:
		end.Store(tcp.Seq() + uint32(p.DataLen()) + 1)
		f.setAndSave(fin)
	}
	if f.state.Load()&reset != 0 {
		f.state.And(^(reset | exact))
		f.table.tables.store.update(f)
	}
}

// set adds bits to the state.
func (f *flow) set(bits uint32) { f.state.Or(bits) }

// setAndSave is set for the bits that the flow file has.
func (f *flow) setAndSave(bits uint32) {
	if f.state.Or(bits)&bits != bits {
		f.table.tables.store.update(f)
	}
}

// accept records that the backend has answered. It returns false if the flow was
// already given to another backend.
func (f *flow) accept() bool {
	if !f.settle(open) {
		return f.state.Load()&ended == 0
	}
	if f.backend != nil {
		f.backend.Opened()
	}
	return true
}

// endUnanswered ends a flow whose SYN had no answer. It returns false if there was
// one, or the flow has ended.
func (f *flow) endUnanswered() bool { return f.settle(ended) }

// settle sets open or ended, unless the flow has one of them. So a flow that has ended never
// becomes open, which the flow that replaces it would inherit.
func (f *flow) settle(bit uint32) bool {
	for {
		s := f.state.Load()
		if s&(open|ended) != 0 {
			return false
		}
		if f.state.CompareAndSwap(s, s|bit) {
			return true
		}
	}
}

// report queues a job about the flow. If the queue is full, the client's next SYN has
// the same effect.
func (f *flow) report(why reason) {
	if f.reported.Swap(true) {
		return
	}
	select {
	case f.table.tables.jobs <- Job{flow: f, why: why}:
	default:
		f.reported.Store(false)
	}
}
