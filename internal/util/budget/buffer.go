package budget

import (
	"sync"
	"sync/atomic"
	"time"
)

/* The life of a buffer

A fast TCP connection needs buffers of megabytes, and the kernel and gVisor grow them that far by themselves. If the
reader then stalls, the buffers fill, and a few dozen stalled downloads get a small container killed. Small fixed
buffers would make every connection with a long round trip slow. Reacting when memory is short comes too late,
because a proxy cannot drop data that it has acknowledged. So a buffer reserves memory before it grows, and the
budget holds even if all connections stall at once.

A buffer has four numbers, all in bytes:

	least    the size with which its queue still works: 31 to 128 KiB for a socket
	wanted   the size that the queue would have without a budget
	size     the size that the budget allows; the part above least is the buffer's growth
	charge   the memory that the budget counts for the buffer: its reservation, or the data that it holds

The charge can exceed the size, because a queue that shrinks keeps its data. It can also be below the size. While
memory is scarce, a goroutine visits all buffers at intervals. Such a sweep charges a buffer of the least size only for
its data, so an idle connection reserves nothing.

A buffer goes through these steps:

	Init     The buffer is outside the budget, and costs one atomic addition for each read or write.
	Update   After 8 KiB the buffer joins the budget. Only at this step can the budget reset a connection.
	Update   Whenever it has carried an eighth of its size, or 8 KiB if that is more, the buffer may grow.
	sweep    While memory is scarce, an idle buffer or one with more than its share shrinks.
	Close    The buffer stays charged until its queue is empty, because a closed connection may still be sending.

buffers.go describes the pools from which growth comes. The queues are in package splice (the kernel's sockets, and
a proxy's own buffers) and in package stacklink (gVisor's endpoints). net.core.rmem_max and wmem_max do not limit
them, except that before Linux 5.14 a receive buffer that was limited once stays within rmem_max. */

const (
	// firstUpdate is the number of bytes after which a buffer joins the budget. Short connections never do.
	firstUpdate = 8 << 10
	// bufferOverhead is a buffer's part of the goroutines and structures of its connection, in bytes.
	bufferOverhead = 8 << 10
	// provenRatio is how many times its size a buffer must have carried to grow beyond the first quarter of the pool.
	// Connections that stall early therefore leave the rest to the others.
	provenRatio = 16
	// longLine is the round trip from which a connection's speed depends on large buffers.
	longLine = 5 * time.Millisecond
	// lingerInterval is the time between two looks at a closed buffer that still has data.
	lingerInterval = 250 * time.Millisecond
)

// A Queue holds the data of one direction of a connection: a socket's buffer in the kernel or in gVisor, or a
// proxy's own. A [Buffer] makes one call at a time, from any goroutine.
type Queue interface {
	// Sizes returns the least size with which the queue works, and the size that it would have without a budget.
	Sizes() (least, wanted int)
	// RoundTrip returns the round-trip time to the peer, or 0 without one, and whether the queue sends to that peer.
	RoundTrip() (rtt time.Duration, sends bool)
	// Limit sets the size. Data beyond it stays. full means that this is the wanted size.
	Limit(size int, full bool)
	// Queued returns the bytes that the queue holds now; 0 after the end of its connection.
	Queued() int
}

// A Buffer sizes a [Queue] within the process's budget for memory.
//
// One goroutine at a time calls Moved and Update. Any goroutine may call Close.
type Buffer struct {
	queue    Queue
	inKernel bool
	line     line         // constant once the buffer has joined
	moved    atomic.Int64 // bytes
	next     atomic.Int64 // value of moved at which to update

	mu        sync.Mutex
	joined    bool
	closed    bool
	least     int
	size      int       // as last given to Limit
	charge    int       // at least the bytes that the queue holds or has reserved; 0 unless joined
	lastMoved int64     // value of moved at the last sweep
	lastMove  time.Time // the last sweep that found moved changed
}

// Init prepares b. inKernel says that the queue's memory is outside of Go's heap.
func (b *Buffer) Init(q Queue, inKernel bool) {
	b.queue, b.inKernel = q, inKernel
	b.next.Store(firstUpdate)
}

// Moved counts n bytes that have passed the queue, and now and then calls [Buffer.Update].
func (b *Buffer) Moved(n int) error {
	if b.moved.Add(int64(n)) < b.next.Load() {
		return nil
	}
	return b.Update()
}

// Update gives the queue as much of its wanted size as the budget allows. It returns [ErrMemory] if b has not joined
// the budget yet and the budget is overdrawn. The caller must then reset the connection. A buffer does not know its
// [Use], so [Refused] counts every such reset under [Proxy].
func (b *Buffer) Update() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.closed {
		return nil
	}
	least, wanted := b.queue.Sizes()
	if !b.joined {
		if buffers.overdrawn() {
			return Proxy.refuse(ErrMemory, &lastForMemory)
		}
		b.joined = true
		b.least, b.size = least, least
		b.line = lineOf(b.queue)
		buffers.add(b)
	}
	b.size = b.affordableLocked(wanted)
	b.queue.Limit(b.size, b.size >= wanted)
	if b.size == b.least && buffers.full() {
		// Beyond the limit the total decides about resets, so only data may raise it. The buffers of
		// fast readers are nearly empty, and the sweep that finds that out can be a second away.
		b.chargeLocked(b.queue.Queued())
	} else {
		// The charge does not fall here: a queue that has shrunk may still hold its data.
		b.chargeLocked(max(b.charge, b.size))
	}
	b.next.Store(b.moved.Load() + int64(max(b.size/8, firstUpdate)))
	buffers.watch()
	return nil
}

func lineOf(q Queue) line {
	switch rtt, sends := q.RoundTrip(); {
	case rtt < longLine:
		return short
	case sends:
		return longOut
	default:
		return longIn
	}
}

// affordableLocked returns the size that b may have now. The result is below the present size only if memory is
// short. Otherwise shrinking is left to the sweeps.
func (b *Buffer) affordableLocked(wanted int) int {
	switch {
	case MemoryShort():
		return b.least
	case wanted <= b.size:
		return b.size
	}
	size := int(min(int64(b.least)+b.roomLocked(), int64(wanted)))
	if size < wanted && size < b.size+b.size/2 {
		return b.size // small steps cost system calls, and gain nothing
	}
	return size
}

// roomLocked returns the bytes by which b may exceed its least size. That is the larger of two offers:
//
//   - The proven offer comes from the whole common pool, but keeps the size within a sixteenth of the bytes that b has
//     carried. A connection that stalls early gets nothing from it.
//   - The unproven offer is open to a new connection. On a short line it comes from the first quarter of the common
//     pool, and on a long line from that line's own pool.
//
// Each offer is only a part of the free memory, so that some is left for the next buffer: a quarter in the common pool,
// and half in a line's own pool. If stalled connections have used up the unproven offer, b can still grow by proof.
func (b *Buffer) roomLocked() int64 {
	pool, others := poolSize(), buffers.growth()
	others[b.line] -= b.growthLocked() // the result replaces the growth that b has now
	unproven := (pool/4 - others.common()) / 4
	proven := min((pool-others.common())/4, b.moved.Load()/provenRatio-int64(b.least))
	// Once half of the limit is in use, a long line is treated like a short one.
	if b.line != short && buffers.roomy() {
		own := max(b.line.ownPool()-others[b.line], 0) / 2
		if b.line == longOut {
			// The senders' pool is too small by itself: both legs of a connection through a proxied VIP measure the
			// long round trip, so one upload can use it up.
			own += max(unproven, 0)
		}
		unproven = own
	}
	return max(unproven, proven, 0)
}

// growthLocked returns the part of the charge that comes from a pool.
func (b *Buffer) growthLocked() int64 { return int64(max(b.charge-b.least, 0)) }

// chargeLocked sets b's charge, and keeps the sums of all buffers in step with it.
func (b *Buffer) chargeLocked(charge int) {
	if charge == b.charge {
		return
	}
	change := int64(charge - b.charge)
	growthBefore := b.growthLocked()
	b.charge = charge
	buffers.total.Add(change)
	buffers.grown[b.line].Add(b.growthLocked() - growthBefore)
	if b.inKernel {
		buffers.kernel.Add(change)
	}
}

// Close returns b's memory to the budget, as soon as the queue is empty. Further calls do nothing.
func (b *Buffer) Close() {
	b.mu.Lock()
	defer b.mu.Unlock()
	if !b.closed {
		b.closed = true
		b.releaseLocked()
	}
}

// releaseLocked charges a closed buffer only for its remaining data, and removes it from the budget once it is empty.
// A [Queue] does not report that it has drained, so a timer polls it.
func (b *Buffer) releaseLocked() {
	if !b.joined {
		return
	}
	b.size = b.least
	b.chargeLocked(b.queue.Queued())
	if b.charge == 0 {
		b.joined = false
		buffers.remove(b)
		return
	}
	time.AfterFunc(lingerInterval, func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.releaseLocked()
	})
}

// sweep shrinks b if it has grown by more than its share, and corrects its charge. It returns for how long b has
// carried nothing, and the new charge.
func (b *Buffer) sweep(now time.Time, allowed shares) (quiet time.Duration, charge int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if !b.joined {
		return idleTime, 0 // b has left since the sweep began, and counts as neither active nor stalled
	}
	if moved := b.moved.Load(); moved != b.lastMoved {
		b.lastMoved, b.lastMove = moved, now
	}
	share := allowed.active
	if quiet = now.Sub(b.lastMove); quiet >= idleTime {
		share = allowed.idle
	}
	if int64(b.size-b.least) > share {
		b.size = b.least + int(share)
		b.queue.Limit(b.size, false)
		b.next.Store(b.lastMoved + firstUpdate) // so that b can grow back soon when data flows
	}
	reserved := 0
	if b.size > b.least {
		reserved = b.size
	}
	b.chargeLocked(max(b.queue.Queued(), reserved))
	return quiet, b.charge
}
