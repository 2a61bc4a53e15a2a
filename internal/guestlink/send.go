package guestlink

import (
	"encoding/binary"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ovnd/ovnd/crypto/aead"
	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
)

const (
	// MTU is the largest packet that travels in a datagram. With IPv6 outside it needs a path of
	// 1,476 bytes, with IPv4 one of 1,456. Larger packets take the TLS connection.
	MTU = 1400

	// A run is the wire packets of one send, or of one frame.
	maxRunPackets = 64
	maxRunBytes   = 65000
	runHeaderLen  = frameHeaderLen + 2
	// bufferLen holds a run with room for metadata before each packet, or a super-packet.
	bufferLen = pkt.MaxIP + maxRunPackets*pkt.MetaLen + runHeaderLen

	// maxChunks limits a link's queue to about 1 MiB.
	maxChunks = 16
)

var buffers = sync.Pool{New: func() any { return new([bufferLen]byte) }}

// Send sends super-packets, each after its virtio metadata. It neither blocks nor keeps them.
func (l *Link) Send(frames [][]byte) {
	p := l.path.Load()
	if p != nil && !p.usable(l.now()) {
		p = nil
	}
	for _, frame := range frames {
		plan, ok := planOf(frame)
		switch {
		case !ok:
			l.cfg.Counters.Drop(DropMalformed, 1)
		case p != nil && plan.Len() <= MTU:
			l.sendDatagrams(p, &plan)
		default:
			l.enqueue(&plan)
		}
	}
}

func planOf(frame []byte) (plan pkt.Plan, ok bool) {
	if len(frame) < pkt.MetaLen {
		return plan, false
	}
	ip, err := encap.ParseIP(frame[pkt.MetaLen:])
	if err != nil || ip.Is6() {
		return plan, false
	}
	plan, err = pkt.NewPlan(pkt.ParseMeta(frame), ip)
	plan.LeavePartial() // the tag protects more
	return plan, err == nil
}

// WirePackets returns the number of wire packets that a frame stands for.
func WirePackets(frame []byte) int {
	plan, _ := planOf(frame)
	return max(plan.Count(), 1)
}

// runLength returns how many packets of a size fit in a run.
func runLength(size int) int { return max(1, min(maxRunPackets, maxRunBytes/size)) }

func (l *Link) sendDatagrams(p *path, plan *pkt.Plan) {
	buf := buffers.Get().(*[bufferLen]byte)
	defer buffers.Put(buf)
	var header [aead.HeaderLen]byte
	size := plan.Len() + overhead
	for first, step := 0, runLength(size); first < plan.Count(); first += step {
		end := min(first+step, plan.Count())
		n := plan.Put(buf[:], header[:], aead.TagLen, first, end)
		if p.send(datagramPacket, buf[:n], size, *p.to.Load()) {
			l.cfg.Counters.sent(end-first, n-(end-first)*overhead)
		} else {
			l.cfg.Counters.Drop(DropSend, end-first)
		}
	}
}

// A Budget limits the memory of many links' queues.
type Budget struct{ chunks atomic.Int64 }

// NewBudget returns a budget of about this many bytes.
func NewBudget(bytes int) *Budget {
	b := new(Budget)
	b.chunks.Store(int64(bytes / bufferLen))
	return b
}

// take takes one chunk. A link's first is always granted, so that others cannot silence it.
func (b *Budget) take(first bool) bool {
	if b == nil || b.chunks.Add(-1) >= 0 || first {
		return true
	}
	b.chunks.Add(1)
	return false
}

func (b *Budget) give() {
	if b != nil {
		b.chunks.Add(1)
	}
}

// A sendQueue has the frames that wait for the TLS connection. Its goroutine runs only while there are
// some, so an idle link has neither that nor a buffer.
type sendQueue struct {
	writer sync.WaitGroup

	mu      sync.Mutex
	chunks  []chunk
	writing bool
	closed  bool
}

// A chunk is a buffer of whole frames.
type chunk struct {
	buf            *[bufferLen]byte
	len            int
	packets, bytes int
}

func (l *Link) enqueue(plan *pkt.Plan) {
	q := &l.queue
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.closed {
		l.cfg.Counters.Drop(DropDisconnected, plan.Count())
		return
	}
	for first, step := 0, runLength(plan.Len()); first < plan.Count(); first += step {
		end := min(first+step, plan.Count())
		c := q.roomLocked(runHeaderLen+(end-first)*plan.Len(), l.cfg.Budget)
		if c == nil {
			l.cfg.Counters.Drop(DropQueueFull, plan.Count()-first)
			break
		}
		c.add(plan, first, end)
	}
	if !q.writing && len(q.chunks) > 0 {
		q.writing = true
		q.writer.Go(l.writeQueue)
	}
}

// roomLocked returns a chunk with this many free bytes, or nil if the queue is full.
func (q *sendQueue) roomLocked(bytes int, budget *Budget) *chunk {
	if n := len(q.chunks); n == 0 || q.chunks[n-1].len+bytes > bufferLen {
		if n == maxChunks || !budget.take(n == 0) {
			return nil
		}
		q.chunks = append(q.chunks, chunk{buf: buffers.Get().(*[bufferLen]byte)})
	}
	return &q.chunks[len(q.chunks)-1]
}

// add appends a frame with the wire packets from first to end-1.
func (c *chunk) add(plan *pkt.Plan, first, end int) {
	b := c.buf[c.len:]
	n := plan.Put(b[runHeaderLen:], nil, 0, first, end)
	appendHeader(b[:0], framePackets, 2+n)
	binary.BigEndian.PutUint16(b[frameHeaderLen:], uint16(plan.Len()))
	c.len += runHeaderLen + n
	c.packets += end - first
	c.bytes += n
}

// writeQueue writes until the queue is empty.
func (l *Link) writeQueue() {
	for c, ok := l.queue.next(); ok; c, ok = l.queue.next() {
		if l.write(c.buf[:c.len]) == nil {
			l.cfg.Counters.sent(c.packets, c.bytes)
		} else {
			l.cfg.Counters.Drop(DropDisconnected, c.packets)
		}
		buffers.Put(c.buf)
		l.cfg.Budget.give()
	}
}

func (q *sendQueue) next() (c chunk, ok bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.chunks) == 0 {
		q.chunks, q.writing = nil, false
		return c, false
	}
	c, q.chunks = q.chunks[0], q.chunks[1:]
	return c, true
}

// close waits for the writer. The connection is closed, so it does not block.
func (q *sendQueue) close() {
	q.mu.Lock()
	q.closed = true
	q.mu.Unlock()
	q.writer.Wait()
}

// Flush waits until the queued packets are written, but not beyond a timeout.
func (l *Link) Flush(timeout time.Duration) {
	for end := time.Now().Add(timeout); l.queue.busy() && time.Now().Before(end); {
		time.Sleep(time.Millisecond)
	}
}

func (q *sendQueue) busy() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.writing
}
