package stacklink

import (
	"sync"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip/stack"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/netstack/congestion"
)

// livenessInterval is how often a sender whose peer is silent checks that the connection exists.
const livenessInterval = time.Minute

// A sender does congestion control and loss recovery for one connection, in gVisor's place.
//
// gVisor takes reordering for loss and never undoes that. It ignores duplicate ACKs that change the
// window, waits for a timeout if a retransmission is lost, and its CUBIC rounds growth down to
// nothing. No option mends that. So the sender hides all loss from gVisor, whose Reno then stays
// in slow start and hands over data one window ahead of need. The sender transmits that data
// as [congestion.Control] decides. gVisor keeps everything else: the state machine, flow control,
// receiving, and the retransmission timeout.
//
// The sender sits between gVisor and the link: take gets gVisor's segments, and received gets the peer's before gVisor
// does. So gVisor counts more data as sent than the peer can have seen. Three sequence numbers divide that data:
//
//	control.Unacked().Start   the peer has acknowledged everything before it
//	control.Unacked().End     the sender has transmitted everything before it
//	data.end                  gVisor has handed over everything before it
//
// The sender closes if it can no longer follow gVisor: at a gap in gVisor's data, or an ACK of data that still waits
// here. Segments then pass unchanged, and gVisor has to retransmit the data that the sender has dropped.
//
// Bulk data for a near peer bypasses gVisor altogether: see direct.go.
//
// take runs with gVisor's lock of the connection held. So changes to gVisor's endpoint wait in tuning, and expire
// applies them on the timer's goroutine.
type sender struct {
	table *senders
	conn  connection
	scale int // of the peer's windows

	mu         sync.Mutex
	control    congestion.Control
	data       sendBuffer
	header     template
	direct     directState
	windowEnd  uint32        // the sequence number after the peer's window
	hasWindow  bool          // an ACK has set windowEnd
	advanced   time.Duration // when the retransmission timer was last restarted
	timer      *time.Timer   // runs expire; nil until it is needed
	timerAt    time.Duration // 0 if the timer is not set
	tuning     tuning        // that expire must apply
	bufferSize int           // of the latest tuning
	flushing   bool          // a goroutine is in flushLocked
	inherited  bool          // data that gVisor has sent by itself is not acknowledged yet
	closed     bool
}

// newSender returns a sender whose first byte has the sequence number next. scale is that of the peer's windows.
func newSender(t *senders, c connection, next uint32, scale int, rtt time.Duration, inherited bool) *sender {
	return &sender{table: t, conn: c, scale: scale, control: congestion.New(next, rtt), data: sendBuffer{end: next}, inherited: inherited}
}

// take queues a segment of the stack. It returns false if the caller must send it: a pure ACK, a
// reset, or a probe with an old sequence number.
func (s *sender) take(p *stack.PacketBuffer) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	segment := encap.TCP(p.TransportHeader().Slice())
	now, r, unacked := s.table.now(), sequenceOf(p), s.control.Unacked()
	if s.closed {
		return false
	}
	isEmpty := r.Start == r.End
	if isEmpty && r.Start == s.data.end && p.GSOOptions.NeedsCsum {
		segment.SetSeq(s.acceptableSeqLocked())
	}
	isReset := segment.Flags()&encap.TCPFlagRST != 0
	leavesGap := congestion.Before(s.data.end, r.Start)
	if isReset || leavesGap || !s.header.update(p, now) {
		s.closeLocked()
		return false
	}
	alreadyAcked := !congestion.Before(unacked.Start, r.End)
	if isEmpty || alreadyAcked {
		s.header.unsent = false
		return false
	}
	s.queueLocked(now, p, r)
	s.flushLocked(now)
	return true
}

// acceptableSeqLocked returns the sequence number for a segment without data. The peer has seen no more than the sender has
// transmitted. And if it has shrunk its window, it would drop an ACK from beyond that, so that both directions hang.
func (s *sender) acceptableSeqLocked() uint32 {
	next := s.control.Unacked().End
	if s.hasWindow && congestion.Before(s.windowEnd+1<<s.scale, next) { // scaling rounds the window off
		return s.windowEnd
	}
	return next
}

// queueLocked keeps new data. Of a retransmission it needs only the news that gVisor's timer has expired.
func (s *sender) queueLocked(now time.Duration, p *stack.PacketBuffer, r congestion.Range) {
	una := s.control.Unacked().Start
	switch {
	case congestion.Before(s.data.end, r.End):
		if una == s.data.end {
			s.advanced = now
		}
		s.data.add(p, r)
	case !congestion.Before(una, r.Start) && now-s.advanced >= tcp.MinRTO:
		s.advanced, s.tuning.slowStart = now, true
		s.control.Timeout(now)
	}
}

// received processes the ACK in a segment for the stack, and hides loss from the stack. It returns false if the stack
// does not need the segment.
func (s *sender) received(segment encap.TCP) (pass bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	flags, ack, unacked := segment.Flags(), segment.Ack(), s.control.Unacked()
	switch {
	case s.closed:
	case flags&encap.TCPFlagRST != 0:
		if !s.direct.unacked { // otherwise expire finds out whether gVisor has accepted the reset
			s.closeLocked()
		}
	case flags&(encap.TCPFlagSYN|encap.TCPFlagACK) != encap.TCPFlagACK || congestion.Before(s.data.end, ack):
	case congestion.Before(unacked.End, ack): // of unsent data
		if s.direct.unacked {
			return false
		}
		s.closeLocked() // gVisor will believe it
	case s.inherited && congestion.Before(ack, unacked.Start): // only gVisor can resend that data, so it has to see the loss
	default:
		return s.ackLocked(segment)
	}
	return true
}

// ackLocked processes an acceptable ACK. Its result is that of [sender.received].
func (s *sender) ackLocked(segment encap.TCP) (pass bool) {
	if s.inherited {
		s.inherited, s.tuning.slowStart = false, true
	}
	now, ack := s.table.now(), segment.Ack()
	acked := int(int32(ack - s.control.Unacked().Start))
	var blocks [maxSACKBlocks]congestion.Range
	sacks := hideLoss(segment.Options(), blocks[:0], func(echo []byte) { s.editEchoLocked(now, echo) })
	s.control.Ack(now, ack, sacks)
	if acked > 0 {
		s.advanced = now
		s.sizeBufferLocked()
	}
	before := s.windowEnd
	if acked >= 0 {
		s.windowEnd, s.hasWindow = ack+uint32(segment.Window())<<s.scale, true
	}
	pass = s.ackDirectLocked(now, segment, acked > 0, s.windowEnd != before)
	s.limitWindowLocked(segment)
	if s.data.fin && ack == s.data.end {
		s.closeLocked()
	}
	s.flushLocked(now)
	return pass
}

func (s *sender) flush() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.flushLocked(s.table.now())
}

// flushLocked transmits all that may be sent, and sets the timer. It releases the mutex while it
// sends, because a peer in this process may answer on the same goroutine.
func (s *sender) flushLocked(now time.Duration) {
	if s.flushing {
		return
	}
	s.flushing = true
	b := s.table.link.newBatch()
	for !s.closed {
		if s.addFrameLocked(now, b) && !b.isFull() {
			continue
		}
		if len(b.frames) == 0 {
			break
		}
		s.mu.Unlock()
		b.send()
		s.mu.Lock()
		now = s.table.now()
	}
	b.finish()
	s.flushing = false
	if s.releaseLocked(); !s.closed {
		s.setTimerLocked(now)
	}
}

// releaseLocked releases the data that is no longer needed, unless the link may be sending from its memory.
func (s *sender) releaseLocked() {
	switch {
	case s.flushing:
	case s.closed:
		s.data.release(s.data.end)
	default:
		s.data.release(s.control.Unacked().Start)
	}
}

// addFrameLocked adds the next frame to b, and returns false if nothing may be sent now.
// If the data has to wait, the frame has only gVisor's latest ACK.
func (s *sender) addFrameLocked(now time.Duration, b *batch) bool {
	h := &s.header
	if h.mss == 0 {
		return false
	}
	next := s.control.Unacked().End
	end, whole := s.data.nextFrame(next)
	r, ok := s.control.Next(now, end, h.mss, h.packetsPerFrame(int(s.table.link.MTU())))
	if !ok && !h.unsent {
		return false
	}
	if !ok {
		seq := s.acceptableSeqLocked()
		r = congestion.Range{Start: seq, End: seq}
	}
	h.unsent = false
	var frame []byte
	if whole != nil && r == whole.Range {
		frame = whole.frame(h)
	} else {
		frame = b.keep(s.data.appendTo(h.appendTo(b.buf), r))
	}
	b.add(frame, h.finish(frame, r.Start, s.data.flags(r), now))
	return true
}

// setTimerLocked makes sure that expire runs in time. The timer may fire early.
func (s *sender) setTimerLocked(now time.Duration) {
	at, ok := s.control.Deadline()
	switch {
	case s.tuning != tuning{}:
		at = now
	case s.data.empty():
		return
	case s.direct.unacked && (!ok || s.directDeadlineLocked() < at):
		at = s.directDeadlineLocked()
	case !ok:
		at = now + livenessInterval
	}
	if s.timerAt != 0 && at >= s.timerAt {
		return
	}
	s.timerAt = at
	if s.timer == nil {
		s.timer = time.AfterFunc(at-now, s.expire)
	} else {
		s.timer.Reset(at - now)
	}
}

// expire runs on the timer's goroutine, where it may take gVisor's locks.
func (s *sender) expire() {
	ep := s.conn.endpoint(s.table.link.stack)
	if ep == nil {
		s.close()
		return
	}
	s.followPathMTU(ep)
	s.mu.Lock()
	now, due := s.table.now(), s.tuning
	s.timerAt, s.tuning = 0, tuning{}
	s.control.Expire(now)
	s.expireDirectLocked(now)
	s.flushLocked(now)
	s.mu.Unlock()
	due.apply(ep)
}

func (s *sender) close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closeLocked()
}

func (s *sender) closeLocked() {
	if s.closed {
		return
	}
	s.closed = true
	if s.timer != nil {
		s.timer.Stop()
	}
	s.releaseLocked()
	s.closeDirectLocked()
	s.table.remove(s)
}
