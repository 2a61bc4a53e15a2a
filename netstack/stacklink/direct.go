package stacklink

import (
	"io"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/seqnum"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"
	"gvisor.dev/gvisor/pkg/waiter"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/netstack/congestion"
)

/* Direct writes

gVisor clears memory for each write, and passes each segment alone through all its layers to the link, which copies it.
On a fast link that costs as much as the kernel's work. But a [sender] does nearly all of TCP's sending anyway. So bulk
data for a near peer goes from the writer into the sender's frames, and from there to the switch, without a copy.

gVisor never sees this direct data. Its sequence numbers jump over it, as if the peer had acknowledged it at once, and the
sender changes the peer's ACKs to match. Three rules keep the two in step:

  - A direct write begins only while gVisor has no data of its own.
  - While direct data is unacknowledged, all writes are direct. A FIN comes from gVisor, and waits behind the data.
  - Direct data fits the peer's window. If the window is closed, gVisor takes over, buffers the data and probes the window.

gVisor cannot retransmit direct data. So the sender has a timeout for it, and resets the connection if it must close
early. gVisor's keepalives end a connection whose peer stays silent. */

const (
	// leastDirectWrite is the size in bytes of the smallest write that begins direct data.
	leastDirectWrite = 32 << 10
	// leastDirectBuffer is the smallest send buffer for that. Frames could take much more memory than a smaller one allows.
	leastDirectBuffer = 2 * chunkMemory
	// nearRTT is the longest round trip to a near peer. The change from gVisor's data to direct data costs one.
	nearRTT = time.Millisecond
	// ackInterval is how often gVisor gets an ACK of direct data at least. Without any it would give the peer up.
	ackInterval = time.Second
	// standInWindow is the window in bytes that gVisor sees while writes are direct. It gets the real one before its next data.
	// But it may process an older ACK after that, so this one is neither closed nor large.
	standInWindow = 16 << 10
)

// A VectorReader is a [tcpip.Payloader] that can fill several buffers with one call, like readv(2).
type VectorReader interface {
	ReadVector(buffers [][]byte) (int, error)
}

// A route says how a write goes on.
type route int

const (
	viaGVisor   route = iota
	viaSender         // as direct data
	awaitPeer         // the sender wakes the writer after an ACK
	awaitGVisor       // gVisor has to process an ACK that the sender has seen
)

// directState is a [sender]'s state for direct data.
type directState struct {
	owner    *budgeted // nil before the first attempt
	active   bool      // the last write was direct
	end      uint32    // the sequence number after the direct data
	unacked  bool      // some of it is not acknowledged
	waiting  bool      // the owner's writer waits for an ACK
	timeouts int       // since the last progress
	passedAt time.Duration
}

// writeDirect writes as much of p as possible as direct data. isDirect is false if the caller must write to gVisor.
func (e *budgeted) writeDirect(p tcpip.Payloader) (n int64, isDirect bool, err tcpip.Error) {
	isBulk := p.Len() >= leastDirectWrite && e.send.allowed.Load() >= leastDirectBuffer
	if !isBulk && !e.wroteDirect.Load() {
		return 0, false, nil
	}
	s := e.link.senders.of(Unwrap(e))
	if s == nil {
		return 0, false, nil
	}
	for p.Len() > 0 {
		size, how, err := e.queueDirect(s, p, isBulk)
		s.flush()
		if n += int64(size); size > 0 && err == nil {
			continue
		}
		if n > 0 {
			break // the next write finds the reason again
		}
		return 0, how != viaGVisor, err
	}
	return n, true, nil
}

// queueDirect passes one batch from p to s, and moves gVisor's sequence numbers past it.
func (e *budgeted) queueDirect(s *sender, p tcpip.Payloader, isBulk bool) (int, route, tcpip.Error) {
	ep := Unwrap(e)
	ep.LockUser()
	defer ep.UnlockUser()
	snd, buffered, ok := e.send.state()
	if state := ep.EndpointState(); !ok || state != tcp.StateEstablished && state != tcp.StateCloseWait {
		return 0, viaGVisor, nil
	}
	how, room, frameSize := s.chooseRoute(e, uint32(snd.SndUna), buffered, isBulk)
	switch how {
	case viaGVisor:
		e.wroteDirect.Store(false)
		if window, wasActive := s.endDirect(); wasActive {
			snd.SndWnd = seqnum.Size(window)
		}
		return 0, how, nil
	case awaitGVisor:
		ep.SocketOptions().SetSendBufferSize(2, false) // gVisor wakes writers when less than half of the buffer is used
		fallthrough
	case awaitPeer:
		return 0, how, &tcpip.ErrWouldBlock{}
	case viaSender:
	}
	var memory [batchFrames]chunk
	chunks, n := readChunks(memory[:0], p, min(p.Len(), room), frameSize)
	if n == 0 {
		return 0, how, &tcpip.ErrBadBuffer{}
	}
	if !s.queueDirect(chunks, n) {
		go ep.Abort() // the data is lost; this goroutine has the endpoint's lock
		return 0, how, &tcpip.ErrConnectionAborted{}
	}
	snd.SndNxt.UpdateForward(seqnum.Size(n))
	snd.SndUna, snd.FastRecovery.Last = snd.SndNxt, snd.SndNxt-1
	snd.SndWnd = standInWindow
	e.wroteDirect.Store(true)
	return n, how, nil
}

// readChunks reads at most size bytes into new chunks of frameSize bytes, and at most cap(chunks) of these. It returns the chunks
// that have data, and their bytes.
func readChunks(chunks []chunk, r io.Reader, size, frameSize int) (_ []chunk, n int) {
	buffers := make([][]byte, 0, cap(chunks))
	for ; size > 0 && len(chunks) < cap(chunks); size -= frameSize {
		c := newChunk(min(size, frameSize))
		chunks, buffers = append(chunks, c), append(buffers, c.payload)
	}
	n = readVector(r, buffers)
	used := (n + frameSize - 1) / frameSize
	for _, c := range chunks[used:] {
		c.release()
	}
	if used > 0 {
		last := &chunks[used-1]
		last.payload = last.payload[:n-(used-1)*frameSize]
	}
	return chunks[:used], n
}

// readVector returns the number of bytes that it could read. As with gVisor's writes, the reader has to keep its error.
func readVector(r io.Reader, buffers [][]byte) (n int) {
	if v, ok := r.(VectorReader); ok {
		n, _ = v.ReadVector(buffers)
		return n
	}
	for _, b := range buffers {
		m, err := io.ReadFull(r, b)
		if n += m; err != nil {
			break
		}
	}
	return n
}

// chooseRoute decides how the next bytes of e's writer go. gVisor has buffered bytes from the sequence number una on. For
// viaSender it returns how many bytes the sender accepts, and how many of them fit a frame.
func (s *sender) chooseRoute(e *budgeted, una uint32, buffered int, isBulk bool) (how route, room, frameSize int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	d, acked, mtu := &s.direct, s.control.Unacked().Start, int(s.table.link.MTU())
	d.owner = e
	mayBegin := isBulk && s.header.mss > 0 && s.control.IsNear(nearRTT) && s.hasWindow && congestion.Before(acked, s.windowEnd)
	if s.closed || !d.unacked && !mayBegin {
		return viaGVisor, 0, 0
	}
	switch inGVisor := int(int32(una + uint32(buffered) - acked)); {
	case buffered == 0:
		if room = s.directRoomLocked(); room > 0 {
			return viaSender, room, s.header.packetsPerFrame(mtu) * s.header.mss
		}
	case inGVisor <= 0:
		return awaitGVisor, 0, 0
	case inGVisor <= 2*mtu:
		return viaGVisor, 0, 0 // the peer may delay its ACK of so little data, unless more follows
	}
	d.waiting = true
	return awaitPeer, 0, 0
}

// directRoomLocked returns how many more bytes fit both the peer's window and the send buffer.
func (s *sender) directRoomLocked() int {
	inBuffer := int(s.direct.owner.send.allowed.Load()) - int(s.data.end-s.control.Unacked().Start)
	return min(int(int32(s.windowEnd-s.data.end)), inBuffer)
}

// queueDirect takes over chunks with n bytes. It returns false if the sender has closed.
func (s *sender) queueDirect(chunks []chunk, n int) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		for _, c := range chunks {
			c.release()
		}
		return false
	}
	d := &s.direct
	if !d.unacked {
		s.advanced, d.timeouts = s.table.now(), 0
	}
	for _, c := range chunks {
		s.data.addDirect(c)
	}
	d.end, d.unacked, d.active = s.data.end, true, true
	d.owner.send.direct.Add(int64(n))
	return true
}

// endDirect hands the connection back to gVisor, and returns the peer's window in bytes.
func (s *sender) endDirect() (window int, wasActive bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	wasActive, s.direct.active = s.direct.active, false
	return max(int(int32(s.windowEnd-s.direct.end)), 0), wasActive
}

// ackDirectLocked follows an ACK that the sender has processed. It returns false if gVisor does not need the segment.
func (s *sender) ackDirectLocked(now time.Duration, segment encap.TCP, acksMore, movesWindow bool) (pass bool) {
	d, una := &s.direct, s.control.Unacked().Start
	if d.unacked && acksMore {
		left := max(int32(d.end-una), 0) // the ACK may cover a FIN too
		d.unacked, d.timeouts = left > 0, 0
		d.owner.send.direct.Store(int64(left))
	}
	if d.waiting && (!d.unacked || s.directRoomLocked() >= leastDirectWrite) {
		d.waiting = false
		d.owner.queue.Notify(waiter.WritableEvents)
	}
	if !d.active || congestion.Before(d.end, una) {
		return true
	}
	// Any other segment may ask for an answer, as the probe of a window does.
	onlyReports := segment.Flags() == encap.TCPFlagACK && len(segment.Payload()) == 0 && (acksMore || movesWindow)
	if onlyReports && now-d.passedAt < ackInterval {
		return false // it would wake one of gVisor's goroutines in vain
	}
	d.passedAt = now
	header.TCP(segment).SetAckNumber(d.end)
	header.TCP(segment).SetWindowSize(uint16(standInWindow >> s.scale))
	return true
}

// directDeadlineLocked returns when the unacknowledged direct data times out (RFC 6298).
func (s *sender) directDeadlineLocked() time.Duration {
	const mostDoublings = 4 // these reach maxRTO
	return s.advanced + min(tcp.MinRTO<<min(s.direct.timeouts, mostDoublings), maxRTO)
}

// expireDirectLocked handles a retransmission timeout of direct data, which gVisor's timer does not cover.
func (s *sender) expireDirectLocked(now time.Duration) {
	if s.direct.unacked && now >= s.directDeadlineLocked() {
		s.advanced = now
		s.direct.timeouts++
		s.control.Timeout(now)
	}
}

// followPathMTU adopts gVisor's segment size while direct data is unacknowledged. gVisor lowers it after an ICMP error, but
// then has no segment from which the sender would learn that. It takes the endpoint's lock.
func (s *sender) followPathMTU(ep *tcp.Endpoint) {
	s.mu.Lock()
	owner, unacked := s.direct.owner, s.direct.unacked
	s.mu.Unlock()
	if !unacked || Unwrap(owner) != ep {
		return
	}
	ep.LockUser()
	defer ep.UnlockUser()
	snd, _, _ := owner.send.state() // a direct write has found it
	s.mu.Lock()
	defer s.mu.Unlock()
	s.header.setMSS(snd.MaxPayloadSize)
}

// closeDirectLocked resets a connection whose direct data is lost with the sender, and lets a waiting writer go on.
func (s *sender) closeDirectLocked() {
	d := &s.direct
	if d.unacked {
		if ep := Unwrap(d.owner); s.conn.endpoint(s.table.link.stack) == ep {
			go ep.Abort() // the caller may hold the endpoint's lock
		}
	}
	if d.waiting {
		d.owner.queue.Notify(waiter.WritableEvents)
	}
}
