package wire

import (
	"encoding/binary"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ovnd/ovnd/dataplane/pkt"
)

const (
	// maxChunks limits a link's queue to about 1 MiB.
	maxChunks = 16
	// minBulkPacket is the size in bytes from which CoDel may drop a packet. Smaller ones are
	// acknowledgements and requests, whose loss would slow no sender down.
	minBulkPacket = 1000
)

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
	codel   codel
	dropDue bool // the next bulk packet is dropped
}

// A chunk is a buffer of whole frames.
type chunk struct {
	buf            *[bufferLen]byte
	len            int
	packets, bytes int
	queued         time.Duration // when its first frame came
}

func (l *Link) enqueue(plan *pkt.Plan) {
	q := &l.queue
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.closed {
		l.cfg.Counters.Drop(DropDisconnected, plan.Count())
		return
	}
	first := 0
	if q.dropDue && plan.Len() >= minBulkPacket {
		q.dropDue = false
		l.cfg.Counters.Drop(DropQueueFull, 1)
		first++
	}
	for step := runLength(plan.Len()); first < plan.Count(); first += step {
		end := min(first+step, plan.Count())
		c := q.roomLocked(runHeaderLen+(end-first)*plan.Len(), l.cfg.Budget, time.Duration(l.now()))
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
func (q *sendQueue) roomLocked(bytes int, budget *Budget, now time.Duration) *chunk {
	if n := len(q.chunks); n == 0 || q.chunks[n-1].len+bytes > bufferLen {
		if n == maxChunks || !budget.take(n == 0) {
			return nil
		}
		q.chunks = append(q.chunks, chunk{buf: buffers.Get().(*[bufferLen]byte), queued: now})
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
	for {
		c, ok := l.queue.next(time.Duration(l.now()))
		if !ok {
			return
		}
		if l.write(c.buf[:c.len]) == nil {
			l.cfg.Counters.sent(c.packets, c.bytes)
		} else {
			l.cfg.Counters.Drop(DropDisconnected, c.packets)
		}
		buffers.Put(c.buf)
		l.cfg.Budget.give()
	}
}

func (q *sendQueue) next(now time.Duration) (c chunk, ok bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.chunks) == 0 {
		q.chunks, q.writing = nil, false
		q.codel.rest()
		q.dropDue = false
		return c, false
	}
	c, q.chunks = q.chunks[0], q.chunks[1:]
	if q.codel.shouldDrop(now-c.queued, now) {
		q.dropDue = true
	}
	return c, true
}

// close waits for the writer. The connection is closed, so it does not block.
func (q *sendQueue) close() {
	q.mu.Lock()
	q.closed = true
	q.mu.Unlock()
	q.writer.Wait()
}

func (q *sendQueue) busy() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.writing
}
