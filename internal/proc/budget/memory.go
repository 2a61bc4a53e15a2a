package budget

import (
	"runtime/metrics"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ovnd/ovnd/internal/proc/allowance"
)

/* The budget for memory

The kernel and gVisor grow a connection's buffers to megabytes. If the reader stalls they fill, and a proxy cannot drop
data that it has acknowledged. So a buffer is charged before it grows. As with Linux's tcp_mem, marks on the sum of
all charges decide the rest:

	half of the limit   idle buffers shrink, a buffer that has not grown is charged only for its data, and there is no
	                    credit (see below)
	the limit           buffers shrink to a quarter of their least size, and new connections are refused
	17/16 of it         connections are reset if their peer has accepted nothing for stallTime

The sum can pass the limit, because an idle connection is charged nothing, and its peer may fill the window that it was
offered. No data is held back: small windows slow the senders, and small messages pass at once.

Growth beyond the least size comes from one pool, a sixth of the memory. A buffer gets at most half of what the others
have left, so busy buffers converge on equal shares. Stalled clients must not fill the pool, so a buffer earns its size
by carrying 16 times as much. That would be too slow for a new connection, so each kind of line has a credit within the
pool, which buffers may use before they have earned it. */

const (
	idleTime = time.Second
	// stallTime is long because a slow reader opens its window only when it has read most of its own buffer,
	// and because TCP backs off after a crowd has caused losses. nginx's send_timeout is the same.
	stallTime = time.Minute
)

// No lock covers a decision and its charge together, so buffers that grow at once may be offered the same memory.
var (
	available, total, kernel atomic.Int64  // bytes
	throttled                atomic.Uint64 // bytes
	buffers                  sync.Map      // the keys are all buffers in the budget
	sweeping                 atomic.Bool
	heapLimit                atomic.Uint64
	heapFull                 atomic.Bool
)

// A line is a class of buffers, by the round trip and the direction of their data.
type line struct {
	divisor int64        // of the memory, which gives the credit
	grown   atomic.Int64 // bytes of the pool that these buffers have
}

// On a long line, slow start needs more room than all the data that it has carried. Senders get less than receivers,
// because a stalled client makes a sender fill all the room that it has.
var short, longOut, longIn = line{divisor: 32}, line{divisor: 16}, line{divisor: 8}

func lineOf(q Queue) *line {
	switch _, sends := q.(Sender); {
	case q.RoundTrip() < 5*time.Millisecond:
		return &short
	case sends:
		return &longOut
	}
	return &longIn
}

func (l *line) credit() int64 { return Available() / l.divisor }

// scarce reports whether idle buffers have to shrink. They keep their size otherwise, because growing back costs round trips.
func (l *line) scarce() bool { return l.grown.Load() > l.credit()/3*2 || total.Load() > limit()/2 }

// limit returns three quarters of the memory beyond the 32 MiB that the process needs without connections.
func limit() int64 { return max(Available()-32<<20, Available()/4) / 4 * 3 }

// allowedLocked returns the size that b may have now.
func (b *Buffer) allowedLocked() int64 {
	if total.Load() >= limit() {
		return b.least / 4
	}
	if heapFull.Load() { // of connections rather than of their data, so smaller buffers would only cost speed
		return b.least
	}
	own := max(b.charge-b.least, 0)
	halfOf := func(free int64) int64 { return b.least + max(free+own, 0)/2 }
	inPool := Available()/6 - short.grown.Load() - longOut.grown.Load() - longIn.grown.Load()
	earned, onCredit := b.moved.Load()/16, halfOf(b.line.credit()-b.line.grown.Load())
	if total.Load() > limit()/2 {
		onCredit = 0
	}
	return min(max(b.size, earned, onCredit), halfOf(min(inPool, limit()-total.Load())))
}

// startSweeps visits all buffers for as long as memory is scarce, because an idle buffer makes no call of its own.
func startSweeps() {
	if !short.scarce() && !longOut.scarce() && !longIn.scarce() || sweeping.Swap(true) {
		return
	}
	go func() {
		now, scarce := time.Now(), map[*line]bool{&short: short.scarce(), &longOut: longOut.scarce(), &longIn: longIn.scarce()}
		for key := range buffers.Range {
			b := key.(*Buffer)
			// Only a Sender can detect a stall. The queues that feed it also stand still while it merely drains to a slow reader.
			if s, sends := b.queue.(Sender); b.sweep(now, scarce) && sends && total.Load() > limit()/16*17 {
				_ = Proxy.refuse(ErrMemory, &lastForMemory)
				s.Reset()
			}
		}
		time.Sleep(min(max(50*time.Since(now), idleTime/10), idleTime)) // so that sweeps take 2 % of a CPU
		sweeping.Store(false)
		startSweeps()
	}()
}

// SetAvailable sets the bytes that [Available] returns. With 0 they are those of the machine or the cgroup.
func SetAvailable(bytes uint64) { available.Store(int64(min(bytes, 1<<50))) }

// Available returns the bytes of memory from which the budget is computed.
func Available() int64 {
	if available.Load() == 0 {
		SetAvailable(allowance.Memory())
	}
	return available.Load()
}

// Buffers returns the bytes that all connections hold or have reserved.
func Buffers() int64 { return total.Load() }

// Throttled returns the bytes that have passed a buffer while the budget kept it below its wanted size.
func Throttled() uint64 { return throttled.Load() }

// KernelBuffers returns the part of [Buffers] that is in the kernel. A cgroup counts it too.
func KernelBuffers() int64 { return kernel.Load() }

// SetMemoryLimit sets the heap's limit, which also covers idle connections, UDP flows and the daemon's own state.
func SetMemoryLimit(bytes uint64) { heapLimit.Store(bytes) }

// SetMemoryShort says whether the heap has reached its limit. Package limits watches that.
func SetMemoryShort(full bool) { heapFull.Store(full) }

// Memory returns the bytes of heap and stacks at the last garbage collection, and their limit or 0.
func Memory() (used, limit uint64) {
	samples := []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/memory/classes/heap/stacks:bytes"}}
	metrics.Read(samples)
	return samples[0].Value.Uint64() + samples[1].Value.Uint64(), heapLimit.Load()
}

// MemoryShort reports whether connections are refused, because the heap or the buffers have reached their limit.
func MemoryShort() bool { return heapFull.Load() || total.Load() >= limit() }
