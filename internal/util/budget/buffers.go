package budget

import (
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ovnd/ovnd/internal/util/budget/allowance"
)

/* The pools and limits of all buffers

All TCP connections that the process carries share one budget for their buffers: in the kernel, in gVisor and in
proxies. Every figure is a fraction of the available memory. That is the memory of the machine or the cgroup, which is
taken to be 4 GiB on macOS and Windows. Package memlimit lowers it to four thirds of GOMEMLIMIT if that is less.

Pools limit growth: the bytes by which buffers exceed their least sizes. An empty pool refuses no connection. Buffers
then stay small, which slows connections on long lines (those with a round trip of 5 ms or more).

	pool                     of the available memory   with 256 MiB
	common                   an eighth                 32 MiB
	receiving on long lines  a second eighth           32 MiB
	sending on long lines    a 32nd                    8 MiB

If a pool went to the first buffers that ask, stalled clients would fill it and keep it. So only the first quarter
of the common pool is open to all. For the rest a buffer needs proof: it must have carried 16 times its size. A
buffer on a long line cannot prove itself first, because in slow start it needs more room than all the data that it
has carried. That is why long lines have their own pools, which ask for no proof. A receiver on a long line is
limited only if it wants more than half of the free part of its pool, if three quarters of that pool are in use, if
the budget is no longer roomy (see below), or if the heap is at its limit (memory.go).

Thousands of buffers fill the memory even at their least sizes, so the total of all charges has a limit too. The
limit is three quarters of the memory that is left after 32 MiB for the process itself: 168 of 256 MiB.

	total, of the limit   state       effect
	from 1/4              scarce      sweeps take growth back from idle buffers; a filling pool starts them too
	from 1/2              not roomy   long lines grow by the rules of short ones
	from 1                full        new connections are refused, and all buffers shrink to their least sizes
	from 17/16            overdrawn   as in the next row, but only if buffers stalled for 5 s hold half of the limit
	from 4/3              overdrawn   each connection that now carries its first 8 KiB is reset

The total can pass the limit because an idle connection reserves nothing: any number of them are admitted, and they
may all begin a transfer at once. Connections that make progress will end and return their memory, so the process
serves them until the data fills all memory but those 32 MiB. With 192 MiB that is barely enough for 1,000 downloads
that begin at once. Stalled connections return nothing, so they get an excess of only a sixteenth.

The sums are atomic counters, and no lock covers a decision and its charge together. Buffers that grow at the same
moment may therefore be offered the same free memory. */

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

// IsSmall reports whether the available memory is 1 GiB or less. A few buffers of the sizes that Linux chooses would
// then already have to shrink, so package splice gives a socket whose peer is nearer than 0.2 ms a receive buffer of at
// most 416 KiB.
func IsSmall() bool { return availableMemory() <= 1<<30 }

// poolSize returns the bytes in the common pool, from which buffers grow beyond their least sizes.
func poolSize() int64 { return availableMemory() / 8 }

// bufferLimit returns the bytes in buffers at which new connections are refused.
func bufferLimit() int64 {
	size := availableMemory()
	forConnections := max(size-ownMemory, size/4) // a quarter even if ownMemory leaves nothing
	return forConnections / 4 * 3
}

// Buffers returns the bytes that all connections hold or have reserved.
func Buffers() int64 { return buffers.total.Load() }

// KernelBuffers returns the bytes that the kernel holds or may take for connections. A cgroup counts them too.
func KernelBuffers() int64 { return buffers.kernel.Load() }

// full reports whether the total has reached the limit.
func (s *bufferSet) full() bool {
	total := s.total.Load()
	return total > 0 && total >= bufferLimit()
}

// overdrawn reports whether the total is so far above the limit that no further buffer may join.
func (s *bufferSet) overdrawn() bool {
	total, limit := s.total.Load(), bufferLimit()
	allMemory, limitIfStalled := limit/3*4, limit/16*17
	if total >= allMemory {
		return true
	}
	return total >= limitIfStalled && s.stalled.Load() >= limit/2
}

func (s *bufferSet) growth() growth {
	return growth{s.grown[short].Load(), s.grown[longIn].Load(), s.grown[longOut].Load()}
}

// scarce reports whether sweeps are needed, because a pool or the total is filling up. Short lines and long senders
// count together, as both draw on the first quarter of the common pool. Their sum includes the senders' own pool.
func (s *bufferSet) scarce() bool {
	firstQuarterLow := s.grown[short].Load()+s.grown[longOut].Load() >= poolSize()/5
	return firstQuarterLow || s.crowded(longIn) || s.total.Load() >= bufferLimit()/4
}

// roomy reports whether less than half of the limit is in use.
func (s *bufferSet) roomy() bool { return s.total.Load() < bufferLimit()/2 }

// crowded reports whether the buffers on one kind of line have grown by more than three quarters of the size of the
// common pool.
func (s *bufferSet) crowded(l line) bool { return s.grown[l].Load() > poolSize()/4*3 }

// shares are the bytes of growth that a sweep leaves to a buffer.
type shares struct{ active, idle int64 }

// divide returns the growth that a sweep leaves to each buffer on one kind of line. active is the number of such
// buffers that carry data. A share of 0 shrinks a buffer to its least size, and a share of the whole pool leaves it alone.
func (s *bufferSet) divide(l line, active int64) shares {
	switch pool := poolSize(); {
	case s.full():
		return shares{}
	case s.crowded(l):
		return shares{active: pool / max(active, 1)}
	case l == longIn && s.roomy():
		// Idle receivers keep their sizes too, because before Linux 5.14 a socket's buffer cannot grow back.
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

// list returns a copy, so that a sweep does not hold s.mu while it locks a buffer. add and remove take the two locks in
// the opposite order.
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

// sweepWhileScarce takes reservations back from idle buffers, which cannot return them on their own because only
// traffic calls [Buffer.Update]. It divides a crowded pool equally among the active buffers, and adds up the stalled data
// for [bufferSet.overdrawn].
func (s *bufferSet) sweepWhileScarce() {
	var active [numLines]int64 // as the previous sweep has counted them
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
		// A sweep makes system calls for each socket. A pause of 50 times its duration keeps it at 2 % of a CPU,
		// until the pause reaches idleTime.
		time.Sleep(min(max(sweepInterval, 50*time.Since(now)), idleTime))
	}
	s.stalled.Store(0)
	s.sweeping.Store(false)
	s.watch() // a buffer may have grown since the last look
}
