package wire

import (
	"encoding/binary"
	"sync"
	"time"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/internal/udp/sendq"
)

// A sendQueue has the frames that wait for the TLS connection. Its goroutine runs only while there are
// some, so an idle link has neither that nor a buffer.
type sendQueue struct {
	writer sync.WaitGroup

	mu      sync.Mutex
	frames  sendq.Queue
	writing bool
	closed  bool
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
	if q.frames.ShouldDrop(plan.Len()) {
		l.cfg.Counters.Drop(DropQueueFull, 1)
		first++
	}
	for step := runLength(plan.Len()); first < plan.Count(); first += step {
		end := min(first+step, plan.Count())
		c, err := q.frames.Tail(runHeaderLen+(end-first)*plan.Len(), time.Duration(l.now()))
		if err != nil {
			l.cfg.Counters.Drop(DropQueueFull, plan.Count()-first)
			break
		}
		appendRun(c, plan, first, end)
	}
	if !q.writing && !q.frames.Empty() {
		q.writing = true
		q.writer.Go(l.writeQueue)
	}
}

// appendRun appends a frame with the wire packets from first to end-1.
func appendRun(c *sendq.Chunk, plan *pkt.Plan, first, end int) {
	b := c.Frames[len(c.Frames):cap(c.Frames)]
	n := plan.Put(b[runHeaderLen:], nil, 0, first, end)
	appendHeader(b[:0], framePackets, 2+n)
	binary.BigEndian.PutUint16(b[frameHeaderLen:], uint16(plan.Len()))
	c.Frames = c.Frames[:len(c.Frames)+runHeaderLen+n]
	c.Packets += end - first
	c.Bytes += n
}

// writeQueue writes until the queue is empty.
func (l *Link) writeQueue() {
	for c := l.nextChunk(nil); c != nil; c = l.nextChunk(c) {
		if l.write(c.Frames) == nil {
			l.cfg.Counters.sent(c.Packets, c.Bytes)
			sendq.WaitUnsent(l.cfg.Conn)
		} else {
			l.cfg.Counters.Drop(DropDisconnected, c.Packets)
		}
	}
}

// nextChunk releases the writer's last chunk, if any, and returns its next. After nil the writer ends.
func (l *Link) nextChunk(last *sendq.Chunk) *sendq.Chunk {
	q := &l.queue
	q.mu.Lock()
	defer q.mu.Unlock()
	if last != nil {
		q.frames.Release(last)
	}
	now := time.Duration(l.now())
	if expired := q.frames.Expire(now); expired > 0 {
		l.cfg.Counters.Drop(DropQueueFull, expired)
	}
	q.writing = !q.frames.Empty()
	return q.frames.Pop(now)
}

// close waits for the writer. The connection is closed, so it does not block.
func (q *sendQueue) close() {
	q.mu.Lock()
	q.closed = true
	q.mu.Unlock()
	q.writer.Wait()
}

// observeRTT adapts the queue management to the length of the path.
func (q *sendQueue) observeRTT(rtt time.Duration) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.frames.ObserveRTT(rtt)
}

func (q *sendQueue) busy() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.writing
}
