package dataplane

import (
	"sync"
	"sync/atomic"

	"github.com/ovnd/ovnd/dataplane/pkt"
)

// Limits of a stackQueue: super-packets, and their bytes.
const (
	maxStackFrames = 1024
	maxStackBytes  = 4 << 20
)

// smallFrame is the size of a small buffer in bytes: it holds one packet of
// Ethernet's size.
const smallFrame = 2 << 10

// Buffers of queued frames. Most frames are acknowledgments or large super-packets.
var (
	smallFrames = sync.Pool{New: func() any { return new([smallFrame]byte) }}
	largeFrames = sync.Pool{New: func() any { return new([pkt.MetaLen + pkt.MaxIP]byte) }}
)

// A stackQueue delivers frames from other stacks to one stack. Its own goroutine does
// so, because otherwise there could be a deadlock: the sending goroutine holds locks of
// its stack, and the receiving stack may answer from within its Deliver function.
//
// The first frame starts it: most ports, such as those of guests, never get one.
type stackQueue struct {
	deliver func(frame []byte, packets int)
	started sync.Once
	frames  chan queuedFrame // nil before the start, and for ever if it was closed first
	bytes   atomic.Int64
	done    chan struct{} // closed to end the goroutine
	ended   chan struct{} // closed when it has ended
}

// A queuedFrame is a super-packet behind its metadata, in a buffer from a pool.
type queuedFrame struct {
	buf     any // *[smallFrame]byte or the large kind
	size    int
	packets int
}

func newStackQueue(deliver func(frame []byte, packets int)) *stackQueue {
	return &stackQueue{deliver: deliver, done: make(chan struct{}), ended: make(chan struct{})}
}

func (q *stackQueue) start() {
	q.frames = make(chan queuedFrame, maxStackFrames)
	go q.run()
}

// put copies a frame into the queue. It returns false if there is no room.
func (q *stackQueue) put(frame []byte, packets int) bool {
	q.started.Do(q.start)
	if q.bytes.Add(int64(len(frame))) > maxStackBytes {
		q.bytes.Add(-int64(len(frame)))
		return false
	}
	f := queuedFrame{size: len(frame), packets: packets}
	if len(frame) <= smallFrame {
		f.buf = smallFrames.Get()
	} else {
		f.buf = largeFrames.Get()
	}
	copy(f.data(), frame)
	select {
	case q.frames <- f:
		return true
	default:
		q.release(f)
		return false
	}
}

func (f queuedFrame) data() []byte {
	if b, ok := f.buf.(*[smallFrame]byte); ok {
		return b[:f.size]
	}
	return f.buf.(*[pkt.MetaLen + pkt.MaxIP]byte)[:f.size]
}

func (q *stackQueue) release(f queuedFrame) {
	q.bytes.Add(-int64(f.size))
	if f.size <= smallFrame {
		smallFrames.Put(f.buf)
	} else {
		largeFrames.Put(f.buf)
	}
}

func (q *stackQueue) run() {
	defer close(q.ended)
	for {
		select {
		case <-q.done:
			return
		case f := <-q.frames:
			q.deliver(f.data(), f.packets)
			q.release(f)
		}
	}
}

// close ends the queue. After it returns, nothing is delivered. Call it once.
func (q *stackQueue) close() {
	q.started.Do(func() { close(q.ended) })
	close(q.done)
	<-q.ended
}
