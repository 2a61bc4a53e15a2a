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
)

var (
	buffers   bufferSet
	available atomic.Int64 // see SetAvailable; 0: not known yet
)

// A line classifies a buffer by the round trip of its connection: see longLine.
type line uint8

const (
	short line = iota
	long
	numLines
)

// A growth has the bytes by which the buffers on each kind of line exceed their least sizes.
type growth [numLines]int64

// common returns the bytes that come from the common pool. Long lines use up their own pool first.
func (g growth) common() int64 { return g[short] + max(g[long]-poolSize(), 0) }

// A bufferSet has the buffers that have joined the budget, and the sums of their charges in bytes.
type bufferSet struct {
	total    atomic.Int64           // with bufferOverhead
	grown    [numLines]atomic.Int64 // beyond the least sizes
	kernel   atomic.Int64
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

// poolSize returns the bytes in each of the two pools from which buffers grow beyond their least sizes.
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

// overdrawn reports whether connections that were admitted while they were idle have filled much more than the limit.
func (s *bufferSet) overdrawn() bool { return s.total.Load() >= bufferLimit()/16*17 }

func (s *bufferSet) growth() growth { return growth{s.grown[short].Load(), s.grown[long].Load()} }

func (s *bufferSet) scarce() bool {
	return s.grown[short].Load() >= poolSize()/5 || s.crowded(long) || s.total.Load() >= bufferLimit()/4
}

// crowded reports whether the buffers on one kind of line have nearly used up a pool.
func (s *bufferSet) crowded(l line) bool { return s.grown[l].Load() > poolSize()/4*3 }

// shares are the bytes of growth that a sweep leaves to a buffer.
type shares struct{ active, idle int64 }

// divide returns the shares on one kind of line, which has this number of active buffers. An idle buffer on a long line
// keeps its size while there is room, because on an old kernel a socket's buffer cannot grow back.
func (s *bufferSet) divide(l line, active int64) shares {
	switch pool := poolSize(); {
	case s.crowded(l):
		return shares{active: pool / max(active, 1)}
	case l == long && s.total.Load() < bufferLimit()/2:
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
		now, allowed := time.Now(), [numLines]shares{s.divide(short, active[short]), s.divide(long, active[long])}
		clear(active[:])
		for _, b := range s.list() {
			if b.sweep(now, allowed[b.line]) {
				active[b.line]++
			}
		}
		time.Sleep(min(max(sweepInterval, 50*time.Since(now)), idleTime))
	}
	s.sweeping.Store(false)
	s.watch() // a buffer may have grown since the last look
}
