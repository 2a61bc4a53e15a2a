package flowlog

import (
	"slices"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/flowtrack"
)

// A phase is how far a stream has come.
type phase uint8

const (
	unmeasured  phase = iota // the meter has missed its start, and has seen no data since
	awaitingSYN              // the other direction has sent a SYN
	flowing
	finSent
	finAcked
)

// A stream is one direction of a TCP connection.
type stream struct {
	next  uint32 // the sequence number after the last byte so far; valid from phase flowing on
	phase phase
}

// advance returns by how many bytes a segment that ends at end extends the stream. So retransmissions do not count.
func (s *stream) advance(end uint32) uint64 {
	more := int32(end - s.next)
	if more <= 0 || s.phase != flowing {
		return 0
	}
	s.next = end
	return uint64(more)
}

// segment counts a TCP segment.
func (t *table) segment(p *packet) {
	tcp, size := p.TCP(), p.DataLen()
	isReset := tcp.Flags()&encap.TCPFlagRST != 0
	t.mu.Lock()
	defer t.mu.Unlock()
	f := t.flows[p.key]
	switch {
	case p.IsSYN():
		t.synLocked(f, p)
		return
	case f != nil:
	case size == 0, isReset, slices.Contains(t.closed, p.key):
		return
	default: // it began before the meter, or was evicted
		f = t.addLocked(p.key, p.local())
	}
	f.last = t.clock
	if isReset {
		t.resetLocked(f, p)
	} else if f.track(p.dir, tcp, size) {
		t.endLocked(p.key, f)
		t.rememberClosedLocked(p.key)
	}
}

// rememberClosedLocked keeps a retransmission that crosses the last acknowledgment from starting a new flow.
func (t *table) rememberClosedLocked(k key) {
	if t.closed == nil {
		t.closed = make([]key, maxClosed)
	}
	t.closed[t.nextClosed] = k
	t.nextClosed = (t.nextClosed + 1) % maxClosed
}

func (t *table) synLocked(f *flow, p *packet) {
	isn := p.TCP().Seq()
	if f != nil && f.state != midstream && f.opener == p.dir.Sender() && f.isn == isn {
		f.last = t.clock // a retransmission
		return
	}
	if f != nil {
		t.endLocked(p.key, f)
	}
	f = t.addLocked(p.key, p.local())
	t.openLocked(f, p)
	f.isn, f.progress = isn, flowtrack.Sent(p.dir, 0)
	f.streams[p.dir] = stream{next: isn + 1, phase: flowing}
	f.streams[p.dir.Reverse()].phase = awaitingSYN
}

func (t *table) resetLocked(f *flow, p *packet) {
	switch {
	case f.streams[p.dir.Reverse()].phase == awaitingSYN:
		return // the client resets an earlier connection with these ports, and will repeat its SYN
	case f.streams[p.dir].phase == awaitingSYN:
		t.countLocked(p.key, f, Refused)
		if isLogged := f.state == failed || f.state == refused; isLogged && len(t.flows) <= roomForRefused {
			f.state = refused
			return
		}
	}
	t.endLocked(p.key, f)
}

// track counts a segment that is neither the first SYN nor a reset. It reports whether the connection has ended.
func (f *flow) track(dir flowtrack.Direction, tcp encap.TCP, size int) (closed bool) {
	own, other := &f.streams[dir], &f.streams[dir.Reverse()]
	seq, flags := tcp.Seq(), tcp.Flags()
	syn, fin := flags&encap.TCPFlagSYN != 0, flags&encap.TCPFlagFIN != 0
	hasData := size > 0 || fin // a keep-alive has an old sequence number
	if syn {
		seq++
	}
	if syn && f.state == refused { // the server accepts a repeated SYN
		f.state = opening
	}
	switch {
	case own.phase == awaitingSYN && !syn:
		return false // of an earlier connection with these ports
	case own.phase == awaitingSYN, own.phase == unmeasured && hasData:
		*own = stream{next: seq, phase: flowing}
	}
	f.progress |= flowtrack.Sent(dir, flags)
	if hasData {
		f.bytes += own.advance(seq + uint32(size))
	}
	if fin {
		own.phase = max(own.phase, finSent)
	}
	if other.phase == finSent && tcp.Ack() == other.next+1 {
		other.phase = finAcked
	}
	return own.phase == finAcked && other.phase == finAcked
}
