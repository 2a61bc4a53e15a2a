package budget

import (
	"sync"
	"sync/atomic"
	"time"
)

const (
	// firstUpdate is the number of bytes after which the budget starts to count a buffer. Short connections stay below it.
	firstUpdate = 8 << 10
	// bufferOverhead is a buffer's part of the goroutines and structures of its connection, in bytes.
	bufferOverhead = 8 << 10
)

// A Queue holds the data of one direction of a connection: a socket's buffer in the kernel or in gVisor, or a
// proxy's own. A [Buffer] makes one call at a time, from any goroutine.
type Queue interface {
	// Sizes returns the size that the queue gets unless memory is short, and the size that it would have without a budget.
	Sizes() (least, wanted int)
	// RoundTrip returns the round-trip time to the peer, or 0 without one.
	RoundTrip() time.Duration
	// Limit sets the size, without dropping queued data. full means that this is the size that the queue wants.
	Limit(size int, full bool)
	// Queued returns the bytes that the queue holds now; 0 after the end of its connection.
	Queued() int
}

// A Sender is a [Queue] that sends to the peer. Reset ends its connection, and may call [Buffer.Close].
type Sender interface{ Reset() }

// A Buffer sizes a [Queue] by the rules in memory.go. One goroutine at a time calls Moved and Update.
type Buffer struct {
	queue    Queue
	inKernel bool
	moved    atomic.Int64 // bytes
	next     atomic.Int64 // value of moved at which to update

	mu           sync.Mutex
	line         *line // nil outside the budget
	closed       bool
	least, size  int64
	charge       int64 // the size, or the data in the queue: more after it has shrunk, less while memory is scarce
	limitedAt    int64 // value of moved since which size is below the wanted size; 0: it is not
	lastSeen     [2]int64
	lastProgress time.Time // the last sweep at which moved or the queue's data differed from lastSeen
}

// Init prepares b. inKernel says that the queue's memory is outside of Go's heap.
func (b *Buffer) Init(q Queue, inKernel bool) {
	b.queue, b.inKernel = q, inKernel
	b.next.Store(firstUpdate)
}

// Moved counts n bytes that have passed the queue, and now and then calls [Buffer.Update].
func (b *Buffer) Moved(n int) {
	if b.moved.Add(int64(n)) >= b.next.Load() {
		b.Update()
	}
}

// Update gives the queue as much of its wanted size as the budget allows.
func (b *Buffer) Update() {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.closed {
		return
	}
	least, wanted := b.queue.Sizes()
	if b.line == nil {
		b.line, b.least, b.size = lineOf(b.queue), int64(least), int64(least)
		buffers.Store(b, nil)
		total.Add(bufferOverhead)
	}
	size := min(b.allowedLocked(), max(int64(wanted), b.size))
	if size < int64(wanted) && size > max(b.size/3*2, b.least) && size < b.size/2*3 {
		size = b.size // small steps cost system calls, and gain nothing
	}
	reserves := size > min(b.size, b.least)
	b.resizeLocked(size, size >= int64(wanted))
	if !reserves && sweeping.Load() {
		b.chargeLocked(int64(b.queue.Queued())) // the next sweep finds the data that arrives later
	} else {
		b.chargeLocked(max(b.charge, size)) // a queue that has shrunk may still hold its data
	}
	startSweeps()
}

func (b *Buffer) resizeLocked(size int64, full bool) {
	moved := b.moved.Load()
	if b.limitedAt > 0 {
		throttled.Add(uint64(moved - b.limitedAt))
	}
	if b.limitedAt = moved; full {
		b.limitedAt = 0
	}
	if size < b.least && size < b.size {
		lastForMemory.Store(&refusal{at: time.Now()})
	}
	b.size = size
	b.queue.Limit(int(size), full)
	b.next.Store(moved + max(size/8, firstUpdate))
}

// chargeLocked sets b's charge, and keeps the sums of all buffers in step with it.
func (b *Buffer) chargeLocked(charge int64) {
	total.Add(charge - b.charge)
	b.line.grown.Add(max(charge, b.least) - max(b.charge, b.least))
	if b.inKernel {
		kernel.Add(charge - b.charge)
	}
	b.charge = charge
}

// Close returns b's memory to the budget when the queue is empty: a closed connection may still be sending.
func (b *Buffer) Close() {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.closed = true; b.line == nil {
		return
	}
	b.size = 0 // so that sweeps leave the queue alone
	if b.chargeLocked(int64(b.queue.Queued())); b.charge > 0 {
		time.AfterFunc(idleTime/4, b.Close) // a queue does not report that it has drained
		return
	}
	b.line = nil
	buffers.Delete(b)
	total.Add(-bufferOverhead)
}

// sweep shrinks b if other buffers need the memory, and corrects b's charge. It reports whether b's data has stalled.
func (b *Buffer) sweep(now time.Time, scarce map[*line]bool) (stalled bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.line == nil {
		return false
	}
	queued := int64(b.queue.Queued())
	if seen := [2]int64{b.moved.Load(), queued}; seen != b.lastSeen || b.lastProgress.IsZero() {
		b.lastSeen, b.lastProgress = seen, now
	}
	quiet := now.Sub(b.lastProgress)
	if b.size > b.least && !MemoryShort() && (quiet < idleTime || !scarce[b.line]) {
		b.chargeLocked(max(queued, b.size))
		return false
	}
	if size := min(b.allowedLocked(), b.least); size < b.size {
		b.resizeLocked(size, false)
	}
	b.chargeLocked(queued)
	return queued > 0 && quiet >= stallTime
}
