package netstack

import (
	"bytes"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/wakeup"
	"github.com/ovnd/ovnd/netstack/stacklink"
)

const (
	// maxQueuedFrame is the size in bytes of the largest frame to queue. Copying a larger
	// one would cost more than its system call.
	maxQueuedFrame = 1 << 10
	// maxQueuedFrames is the capacity of a queue. When it is full, the stack's goroutine
	// sends the frames itself.
	maxQueuedFrames = 64
	// portsLen is the length of both ports at the start of a TCP header.
	portsLen = 4
	// plainHeaderLen is the length of a TCP header with timestamps. A longer one has SACK blocks.
	plainHeaderLen = encap.TCPHeaderLen + 12
)

// A sendQueue collects the small TCP segments of a stack and sends them from its own
// goroutine. gVisor sends each segment by itself, with the lock of its connection held.
// That takes a system call and wakes the receiver each time, and an answer that arrives
// before the write has returned spins on the lock.
//
// The queue loses nothing, but it merges an ACK and a FIN into the data beside them. The segments
// of a connection stay in order.
type sendQueue struct {
	link *stacklink.Link
	out  func(frames [][]byte)
	wake chan struct{}
	busy atomic.Bool // frames are waiting or being sent, or the queue is held; changed with mu held

	sending sync.Mutex // held while spare is sent; taken before mu
	spare   frameList

	mu      sync.Mutex
	waiting frameList
	held    bool // release will flush
	stopped bool // run has ended
}

// A frameList has copies of frames in one buffer.
type frameList struct {
	buf    []byte
	frames [][]byte
}

// newSendQueue returns a queue with the link that fills it. The parameters are those of
// [stacklink.NewLink]. The caller calls run.
func newSendQueue(mtu int, out func(frames [][]byte)) *sendQueue {
	q := &sendQueue{out: out, wake: make(chan struct{}, 1)}
	q.link = stacklink.NewLink(mtu, q.send)
	return q
}

// send queues frames, or sends them after the waiting ones. It does not keep frames.
func (q *sendQueue) send(frames [][]byte) {
	if len(frames) == 1 && q.add(frames[0]) {
		return
	}
	if q.busy.Load() {
		q.flush()
	}
	q.out(frames)
}

// add queues a copy of frame. It returns false if the caller must send it. Data waits
// only behind other frames, so that requests and answers on a quiet stack are not delayed.
func (q *sendQueue) add(frame []byte) bool {
	if len(frame) > maxQueuedFrame {
		return false
	}
	ip, segment, ok := parseSegment(frame[pkt.MetaLen:])
	if !ok || len(segment.Payload()) > 0 && !q.busy.Load() {
		return false
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	w := &q.waiting
	if len(segment.Payload()) > 0 && w.removeACK(ip, segment) {
		q.link.Uncount()
	}
	switch n := len(w.frames); {
	case q.stopped || n == maxQueuedFrames:
		return false
	case n > 0 && joinFIN(w.frames[n-1], ip, segment):
		q.link.Uncount()
		return true
	}
	at := len(w.buf)
	w.buf = append(w.buf, frame...) // if it grows, earlier frames stay in the old buffer
	w.frames = append(w.frames, w.buf[at:len(w.buf):len(w.buf)])
	if !q.busy.Swap(true) {
		q.signal()
	}
	return true
}

// removeACK removes the waiting ACK that a segment with data repeats, if that is its connection's last frame. gVisor has no
// delayed ACKs, so it sends one for each request.
func (l *frameList) removeACK(ip encap.IP, data encap.TCP) bool {
	at := pkt.MetaLen + ip.Transport
	for i, frame := range slices.Backward(l.frames) {
		if len(frame) < at+portsLen || !bytes.Equal(frame[at:at+portsLen], data[:portsLen]) {
			continue
		}
		lastIP, last, ok := parseSegment(frame[pkt.MetaLen:])
		if !ok || lastIP.Src() != ip.Src() || lastIP.Dst() != ip.Dst() {
			continue
		}
		if last.Flags() != encap.TCPFlagACK || len(last) > plainHeaderLen || len(last.Payload()) > 0 || last.Ack() != data.Ack() {
			return false
		}
		l.frames = slices.Delete(l.frames, i, i+1)
		return true
	}
	return false
}

// hold queues small segments until release, also those with data.
func (q *sendQueue) hold() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.held = true
	q.busy.Store(true)
}

// release sends the waiting frames from the caller's goroutine.
func (q *sendQueue) release() {
	q.mu.Lock()
	q.held = false
	q.mu.Unlock()
	q.flush()
}

// signal makes run flush the queue.
func (q *sendQueue) signal() { wakeup.Signal(q.wake) }

// joinFIN sets FIN in the frame before a segment, if that segment only ends the same
// connection. Linux does the same, gVisor never. It saves the peer an acknowledgment too.
func joinFIN(before []byte, ip encap.IP, fin encap.TCP) bool {
	if fin.Flags() != encap.TCPFlagFIN|encap.TCPFlagACK || len(fin.Payload()) > 0 {
		return false
	}
	if pkt.ParseMeta(before).Flags&pkt.NeedsChecksum == 0 {
		return false // a complete checksum covers the flags
	}
	lastIP, last, ok := parseSegment(before[pkt.MetaLen:])
	if !ok || lastIP.Src() != ip.Src() || lastIP.Dst() != ip.Dst() || !bytes.Equal(last[:portsLen], fin[:portsLen]) ||
		last.Flags()&^encap.TCPFlagPSH != encap.TCPFlagACK || last.Seq()+uint32(len(last.Payload())) != fin.Seq() ||
		last.Ack() != fin.Ack() || last.Window() != fin.Window() {
		return false
	}
	last.SetFlags(last.Flags() | encap.TCPFlagFIN)
	return true
}

// parseSegment parses an IP packet. ok is false unless it is a whole TCP segment.
func parseSegment(packet []byte) (ip encap.IP, segment encap.TCP, ok bool) {
	ip, err := encap.ParseIP(packet)
	if err != nil || ip.Protocol != encap.ProtocolTCP || ip.IsFragment() {
		return ip, nil, false
	}
	segment, err = encap.ParseTCP(ip.Payload())
	return ip, segment, err == nil
}

// flush sends the waiting frames. When it returns, all frames that were queued before
// have been sent.
func (q *sendQueue) flush() {
	q.sending.Lock()
	defer q.sending.Unlock()
	q.mu.Lock()
	q.waiting, q.spare = frameList{q.spare.buf[:0], q.spare.frames[:0]}, q.waiting
	q.mu.Unlock()
	if len(q.spare.frames) > 0 {
		q.out(q.spare.frames)
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	more := len(q.waiting.frames) > 0
	q.busy.Store(more || q.held)
	if more && !q.held {
		q.signal()
	}
}

// run sends queued frames until done is closed. Later frames, such as the resets of a
// stack that ends, are sent directly.
func (q *sendQueue) run(done <-chan struct{}) {
	for {
		select {
		case <-done:
			q.mu.Lock()
			q.stopped = true
			q.mu.Unlock()
			q.flush()
			return
		case <-q.wake:
			runtime.Gosched() // goroutines that are ready add their segments
			q.flush()
		}
	}
}
