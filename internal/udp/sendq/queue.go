// Package sendq queues packets that arrive faster than their line can send them. A [Queue] packs their
// frames into chunks, limits their memory, and keeps their delay short with CoDel and a deadline.
//
// The TLS connection of a guest or a relay has one queue. The queue's user writes the frames, counts the drops,
// and calls [LimitUnsent]. A UDP socket has a queue for each destination that fills it (socket_linux.go).
package sendq

import (
	"cmp"
	"errors"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// ChunkLen is the capacity of a chunk in bytes: the largest IP packet and a frame's header fit.
	ChunkLen = 64<<10 + 8
	// maxChunks limits a queue to about 1 MiB.
	maxChunks = 16
	// minBulkPacket is the size in bytes from which CoDel may drop a packet. Smaller ones are
	// acknowledgements and requests, whose loss would slow no sender down.
	minBulkPacket = 1000
)

// maxWait is how long a packet may wait in a queue. CoDel's single drops only signal congestion. A sender that
// ignores them, such as a camera, keeps the queue full, and a full queue holds many seconds of a slow line.
// The queue drops its oldest packets, because dropping the newest would not bound the delay.
var maxWait = 300 * time.Millisecond // tests change it

// Errors of [Queue.Tail].
var (
	ErrFull   = errors.New("the queue is full")
	ErrBudget = errors.New("the queues of all connections together are full")
)

// A Budget limits the memory of many queues. It is safe for concurrent use.
type Budget struct{ chunks atomic.Int64 }

// NewBudget returns a budget of about this many bytes.
func NewBudget(bytes int) *Budget {
	b := new(Budget)
	b.chunks.Store(int64(bytes / ChunkLen))
	return b
}

// take takes one chunk. A queue always gets its first chunk, so that other queues cannot starve it.
func (b *Budget) take(first bool) bool {
	if b == nil || b.chunks.Add(-1) >= 0 || first {
		return true
	}
	b.give()
	return false
}

func (b *Budget) give() {
	if b != nil {
		b.chunks.Add(1)
	}
}

// A Chunk is a buffer of whole frames.
type Chunk struct {
	Frames []byte // its capacity is ChunkLen
	// The user counts the contents of Frames here, and reads the counts when the chunk is written or lost.
	Packets, Forwarded, Bytes int

	queued time.Duration // when its first frame came
	flows  Flows         // of its runs, if it waits for a UDP socket
	next   *Chunk
}

var chunks = sync.Pool{New: func() any { return &Chunk{Frames: make([]byte, 0, ChunkLen)} }}

// A Queue has the frames that wait for one connection. An empty queue holds no buffer. The zero value is
// ready. The user serialises all calls, and passes times of any one monotonic clock.
type Queue struct {
	Budget *Budget // may be nil

	limit      int           // of chunks; 0: maxChunks
	slack      time.Duration // delay that CoDel ignores
	head, tail *Chunk
	len        int
	codel      codel
	dropDue    bool // the next bulk packet is dropped
}

// ShouldDrop reports whether CoDel drops a new packet of this size in bytes.
func (q *Queue) ShouldDrop(size int) bool {
	if !q.dropDue || size < minBulkPacket {
		return false
	}
	q.dropDue = false
	return true
}

// ObserveRTT takes a round-trip time of the connection. The shortest round trip determines how long a delay must last
// before CoDel drops. The default is 100 ms.
func (q *Queue) ObserveRTT(rtt time.Duration) {
	lowest := q.codel.minRTT == 0 || rtt < q.codel.minRTT
	if rtt > 0 && lowest {
		q.codel.minRTT = min(rtt, maxInterval)
	}
}

// Tail returns the last chunk, to which the caller may append this many bytes.
func (q *Queue) Tail(bytes int, now time.Duration) (*Chunk, error) {
	switch {
	case q.tail != nil && len(q.tail.Frames)+bytes <= ChunkLen:
		return q.tail, nil
	case q.len == cmp.Or(q.limit, maxChunks):
		return nil, ErrFull
	case !q.Budget.take(q.Empty()):
		return nil, ErrBudget
	}
	c := chunks.Get().(*Chunk)
	c.queued = now
	if q.Empty() {
		q.head = c
	} else {
		q.tail.next = c
	}
	q.tail = c
	q.len++
	return c, nil
}

// Empty reports whether no chunk waits.
func (q *Queue) Empty() bool { return q.len == 0 }

// Expire drops the chunks that have waited too long, and returns the sum of their Packets. Call it before Pop.
func (q *Queue) Expire(now time.Duration) (packets int) {
	// Chunks expire only after CoDel has begun to drop, so that a connection loses nothing by its own slow start or by a
	// single stall. All frames of a chunk came before the next chunk's first. The last chunk stays, so the line is never
	// idle.
	for q.codel.count > 0 && q.len > 1 && now-q.head.next.queued > maxWait {
		c := q.Pop(now)
		packets += c.Packets
		q.Release(c)
	}
	return packets
}

// Pop removes the first chunk, or returns nil. The caller writes it, and then calls [Queue.Release].
func (q *Queue) Pop(now time.Duration) *Chunk {
	c := q.head
	if c == nil {
		return nil
	}
	q.head = c.next
	q.len--
	if q.Empty() {
		q.tail = nil
	}
	if q.codel.shouldDrop(now-c.queued-q.slack, now) {
		q.dropDue = true
	}
	return c
}

// Release takes back a chunk from Pop.
func (q *Queue) Release(c *Chunk) {
	*c = Chunk{Frames: c.Frames[:0]}
	chunks.Put(c)
	q.Budget.give()
	if q.Empty() { // the connection keeps up
		q.codel.rest()
		q.dropDue = false
	}
}

// Discard empties the queue, and returns the sum of its chunks' Packets.
func (q *Queue) Discard() (packets int) {
	for c := q.Pop(0); c != nil; c = q.Pop(0) {
		packets += c.Packets
		q.Release(c)
	}
	return packets
}
