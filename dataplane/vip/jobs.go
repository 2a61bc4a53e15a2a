package vip

import (
	"time"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/flowtrack"
)

// A reason is the cause of a job for a flow.
type reason uint8

const (
	refused    reason = iota // the backend refused the SYN, or cannot be reached
	collided                 // the client has another connection with the same addresses and ports
	unanswered               // neither this backend nor the one before answered in time
	overdue                  // the last backend has not answered within lastWait
	exhausted                // no backend is left
)

// A Job is work that must not be done while a packet is forwarded.
type Job struct {
	flow  *flow
	why   reason
	early *releasedFragment // instead of the others
}

// Owner returns the owner of the job's table.
func (j Job) Owner() any {
	if j.early != nil {
		return j.early.owner
	}
	return j.flow.table.owner
}

// Run does the job. It returns a packet to send, after its metadata, or nil. The packet
// is a SYN from the port's sandbox or, if toClient is set, a reset or a fragment for the
// sandbox.
func (j Job) Run() (frame []byte, toClient bool) {
	if j.early != nil {
		return j.early.frame, true
	}
	f, t := j.flow, j.flow.table
	t.mu.Lock()
	defer t.mu.Unlock()
	if j.why == exhausted {
		return f.refusedSegment(), true
	}
	f.reported.Store(false)
	if f.dropped || f.backend == nil || f.state.Load()&(open|ended) != 0 {
		return nil, false
	}
	if j.why == collided && f.remaps < maxRemaps {
		return t.changePort(f), false
	}
	if j.why == overdue {
		f.isLast = false
		if !f.faulted && time.Since(f.asked) >= lastWait { // a fault starts the wait again
			t.giveUp(f)
		}
		return nil, false
	}
	silent := j.why == unanswered
	if silent && f.faulted {
		return nil, false // the client repeats its SYN
	}
	if silent && time.Since(f.asked) < t.answerTimeout(f) {
		f.retryLater() // there is no session with the backend's node yet
		return nil, false
	}
	syn := f.syn
	next, selected := t.nextBackend(f, silent)
	switch {
	case next != nil:
		if silent {
			next.retryLater()
		}
		return next.synToBackend(), false
	case selected == ownBackend:
		return syn, false // to the proxy
	case selected == noBackend && !silent && f.endUnanswered():
		f.markFailed(false)
		f.attempt.Exhausted()
		t.remove(f)
		return f.refusedSegment(), true
	}
	return nil, false // the backend may still answer, or the client repeats its SYN
}

// changePort sends a flow's SYN to the same backend from another port. t.mu is held.
func (t *Table) changePort(f *flow) []byte {
	next := t.flowTo(f, f.outKey, f.backend, true)
	if next == nil || !f.endUnanswered() {
		return nil // the client repeats its SYN
	}
	next.remaps++
	t.replace(f, next)
	return next.synToBackend()
}

// synToBackend returns the client's SYN after NAT. It returns nil if the SYN was too
// long to be copied: then the client's next one goes to the backend.
func (f *flow) synToBackend() []byte {
	if f.syn == nil {
		return nil
	}
	frame := append([]byte(nil), f.syn...)
	var p packet
	if !p.locate(frame) || !p.HasPorts() {
		return nil
	}
	f.toBackend.Apply(&p.Parsed, flowtrack.Dst)
	return frame
}

// refusedSegment returns the reset that answers the client's SYN (RFC 9293
// §3.10.7.1).
func (f *flow) refusedSegment() []byte {
	return f.segment(encap.TCPFlagRST|encap.TCPFlagACK, 0, f.isn+1)
}

// resetSegment returns a reset of an established connection. A client that has not
// acknowledged all data answers with an ACK (RFC 5961 §3.2). The ACK belongs to no
// flow, so the balancer's stack resets the connection.
func (f *flow) resetSegment() []byte { return f.segment(encap.TCPFlagRST, f.ack.Load(), 0) }

// segment returns a segment without data from the VIP to the client, behind its
// metadata.
func (f *flow) segment(flags uint16, seq, ack uint32) []byte {
	return append(make([]byte, pkt.MetaLen), encap.NewTCPSegment(f.outKey.Remote(), f.outKey.Local(), flags, seq, ack, 0)...)
}

// expire removes flows that had no packet for too long, or whose backend was removed.
// It takes the lock only to remove them.
func (t *Table) expire(now uint32, o Owner) {
	var over, orphans []*flow
	t.index.Load().each(func(f *flow) {
		switch {
		case now-f.lastSeen.Load() > f.timeout():
			over = append(over, f)
		case f.awaitsBackend(now, o):
		case f.backend != nil && !f.outKey.IsTCP() && !f.backend.Serving():
			over = append(over, f)
		case f.endpointGone(now, t.owner, o):
			orphans = append(orphans, f)
		}
	})
	for _, frame := range t.removeAll(over, orphans) {
		o.Reset(t.owner, frame)
	}
}

// removeAll removes flows, and returns resets for the clients of orphans.
func (t *Table) removeAll(over, orphans []*flow) (resets [][]byte) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, f := range over {
		t.remove(f)
	}
	for _, f := range orphans {
		if !f.dropped {
			resets = append(resets, f.resetSegment())
			t.remove(f)
		}
	}
	if t.live.Load() == 0 {
		t.index.Store(nil)
	}
	return resets
}

// endpointGone reports whether an established connection has had no endpoint for
// goneDelay. While the endpoint is only lost, an idle connection does not count. Only expire calls it.
func (f *flow) endpointGone(now uint32, owner any, o Owner) bool {
	if f.backend == nil || !f.outKey.IsTCP() || f.state.Load()&(open|reset) != open {
		return false
	}
	has, known := o.Has(owner, f.backend.Addr(), f.backend.EndpointID())
	switch {
	case has || !known || f.idlesAtLost(owner, o):
		f.goneSince = 0
	case f.goneSince == 0:
		f.goneSince = now
	}
	return f.goneSince != 0 && now-f.goneSince >= goneDelay
}

// idlesAtLost reports whether a connection has no unacknowledged data, and its backend may still run.
func (f *flow) idlesAtLost(owner any, o Owner) bool {
	return !f.unacked.Load() && o.IsLost(owner, f.backend.Addr(), f.backend.EndpointID())
}
