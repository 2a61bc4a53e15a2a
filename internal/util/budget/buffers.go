package budget

import (
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ovnd/ovnd/internal/util/budget/allowance"
)

const (
	// ownMemory is what a process needs without connections, in bytes.
	ownMemory = 32 << 20
	// sweepInterval is the least time between two sweeps.
	sweepInterval = 100 * time.Millisecond
	// idleTime is how long a buffer keeps its size without traffic while memory is scarce.
	idleTime = time.Second
	// stallTime is how long the data in a buffer must wait to count as stalled. A slow reader opens its window only
	// every few seconds.
	stallTime = 5 * time.Second
)

var (
	buffers   bufferSet
	available atomic.Int64 // see SetAvailable; 0: not known yet
)

// A line classifies a buffer by the round trip of its connection: see longLine.
type line uint8

const (
	short   line = iota
	longIn       // receives from a long line
	longOut      // sends on a long line
	numLines
)

// ownPool returns the bytes that only these buffers may use. Senders get less: they need room for just the data in
// flight, and a stalled sender fills all the room that it has.
func (l line) ownPool() int64 { return [numLines]int64{longIn: poolSize(), longOut: poolSize() / 4}[l] }

// A growth has the bytes by which the buffers on each kind of line exceed their least sizes.
type growth [numLines]int64

// common returns the bytes that come from the common pool. Long lines use up their own pools first.
func (g growth) common() (sum int64) {
	for l := range numLines {
		sum += max(g[l]-l.ownPool(), 0)
	}
	return sum
}

// A bufferSet has the buffers that have joined the budget, and the sums of their charges in bytes.
type bufferSet struct {
	total    atomic.Int64           // with bufferOverhead
	grown    [numLines]atomic.Int64 // beyond the least sizes
	kernel   atomic.Int64
	stalled  atomic.Int64 // at the last sweep
	sweeping atomic.Bool

	mu  sync.Mutex
	all map[*Buffer]struct{}
}

// SetAvailable sets the bytes of memory from which the budget for buffers follows. With 0, the default, they are
// those of the machine or the cgroup.
func SetAvailable(bytes uint64) { available.Store(int64(min(bytes, 1<<50))) }

func availableMemory() int64 {
	if available.Load() == 0 {
		SetAvailable(allowance.Memory())
	}
	return available.Load()
}

// IsSmall reports whether a few buffers of the sizes that Linux chooses would already have to shrink.
func IsSmall() bool { return availableMemory() <= 1<<30 }

// poolSize returns the bytes in the common pool, from which buffers grow beyond their least sizes.
func poolSize() int64 { return availableMemory() / 8 }

// bufferLimit returns the bytes in buffers at which new connections are refused.
func bufferLimit() int64 {
	size := availableMemory()
	return max(size-ownMemory, size/4) / 4 * 3
}

// Buffers returns the bytes that all connections hold or have reserved.
func Buffers() int64 { return buffers.total.Load() }

// KernelBuffers returns the bytes that the kernel holds or may take for connections. A cgroup counts them too.
func KernelBuffers() int64 { return buffers.kernel.Load() }

func (s *bufferSet) full() bool {
	total := s.total.Load()
	return total > 0 && total >= bufferLimit()
}

// overdrawn reports whether connections that were admitted while they were idle have filled so much more than the
// limit that further ones must be reset. Connections that make progress drain their buffers to the least sizes, and
// then end, so they may use all memory that the process does not need itself. Stalled ones return nothing.
func (s *bufferSet) overdrawn() bool {
	total, limit := s.total.Load(), bufferLimit()
	return total >= limit/3*4 || total >= limit/16*17 && s.stalled.Load() >= limit/2
}

func (s *bufferSet) growth() growth {
	return growth{s.grown[short].Load(), s.grown[longIn].Load(), s.grown[longOut].Load()}
}

func (s *bufferSet) scarce() bool {
	return s.grown[short].Load()+s.grown[longOut].Load() >= poolSize()/5 || s.crowded(longIn) || s.total.Load() >= bufferLimit()/4
}

// roomy reports whether less than half of the limit is in use.
func (s *bufferSet) roomy() bool { return s.total.Load() < bufferLimit()/2 }

// crowded reports whether the buffers on one kind of line have grown by nearly the size of the common pool.
func (s *bufferSet) crowded(l line) bool { return s.grown[l].Load() > poolSize()/4*3 }

// shares are the bytes of growth that a sweep leaves to a buffer.
type shares struct{ active, idle int64 }

// divide returns the shares on one kind of line, which has this number of active buffers. An idle receiver on a long line
// keeps its size while there is room, because on an old kernel a socket's buffer cannot grow back.
func (s *bufferSet) divide(l line, active int64) shares {
	switch pool := poolSize(); {
	case s.full():
		return shares{}
	case s.crowded(l):
		return shares{active: pool / max(active, 1)}
	case l == longIn && s.roomy():
		return shares{active: pool, idle: pool}
	default:
		return shares{active: pool}
	}
}

func (s *bufferSet) add(b *Buffer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.all == nil {
		s.all = make(map[*Buffer]struct{})
	}
	s.all[b] = struct{}{}
	s.total.Add(bufferOverhead)
}

func (s *bufferSet) remove(b *Buffer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.all, b)
	s.total.Add(-bufferOverhead)
}

func (s *bufferSet) list() []*Buffer {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Keys(s.all))
}

// watch starts the sweeps if memory is scarce. Otherwise the budget has no goroutine and no timer.
func (s *bufferSet) watch() {
	if s.scarce() && !s.sweeping.Swap(true) {
		go s.sweepWhileScarce()
	}
}

// sweepWhileScarce takes reservations back from idle buffers, and divides a pool among the others if that is
// nearly used up. The more buffers there are, the longer it pauses.
func (s *bufferSet) sweepWhileScarce() {
	var active [numLines]int64
	for s.scarce() {
		now, allowed := time.Now(), [numLines]shares{}
		for l := range numLines {
			allowed[l] = s.divide(l, active[l])
		}
		clear(active[:])
		var stalled int64
		for _, b := range s.list() {
			switch quiet, charge := b.sweep(now, allowed[b.line]); {
			case quiet < idleTime:
				active[b.line]++
			case quiet >= stallTime:
				stalled += int64(charge)
			}
		}
		s.stalled.Store(stalled)
		time.Sleep(min(max(sweepInterval, 50*time.Since(now)), idleTime))
	}
	s.stalled.Store(0)
	s.sweeping.Store(false)
	s.watch() // a buffer may have grown since the last look
}
