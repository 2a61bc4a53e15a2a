package limits

import (
	"context"
	"math"
	"runtime"
	"runtime/debug"
	"time"

	"github.com/ovnd/ovnd/internal/proc/budget"
)

// This file gives the daemon of a node or guest its limit of memory, and tells package budget when that is
// reached. It changes the settings of the garbage collector, so libraries such as ovnet must not import this package.

// recheckInterval is the time between two forced collections while memory is short. A process that refuses connections
// allocates too little to trigger a collection, so it would not notice that earlier connections have ended.
const recheckInterval = 2 * time.Second

// leastAvailable keeps the limit above the 25 MiB that an idle node uses.
const leastAvailable = 80 << 20

// With more than manySockets sockets of published ports, the collector runs at portsGCPercent. The sockets of a port range
// then make up most of the live heap, and produce no garbage. The usual headroom would only double their memory.
const manySockets, portsGCPercent = 2048, 20

// watchHeap enforces the limit of memory until ctx ends. available returns the bytes that the process can have at most.
// watchHeap sets two limits:
//
//	                                                        of the available memory   if GOMEMLIMIT is set
//	live heap and stacks at which connections are refused   half                      two thirds of it
//	soft limit of the garbage collector                     at most three quarters    unchanged
//
// The gap between them is room for garbage. A live heap near the collector's limit would keep the collector running.
func watchHeap(ctx context.Context, available func() uint64) {
	given := debug.SetMemoryLimit(-1) // a negative value only reads the limit
	defer debug.SetMemoryLimit(given)
	defer budget.SetMemoryShort(false)
	defer budget.SetMemoryLimit(0)
	defer budget.SetAvailable(0)
	percent := debug.SetGCPercent(100) // there is no call that only reads it
	defer debug.SetGCPercent(percent)
	current := 100
	var size uint64
	for asked := (time.Time{}); ctx.Err() == nil; {
		if time.Since(asked) >= recheckInterval {
			size, asked = max(available(), leastAvailable), time.Now()
		}
		setLimits(size, given)
		if wanted := gcPercent(percent); wanted != current {
			current = wanted
			debug.SetGCPercent(wanted) // it stops the world
		}
		collected := nextCollection() // before the measurement, so that no later collection is missed
		used, limit := budget.Memory()
		budget.SetMemoryShort(used >= limit)
		var recheck <-chan time.Time
		if used >= limit {
			recheck = time.After(recheckInterval)
		}
		select {
		case <-collected:
		case <-recheck:
			runtime.GC()
		case <-ctx.Done():
		}
	}
}

// setLimits sets all limits for size bytes of available memory. given is the collector's limit at the start, which is
// [math.MaxInt64] without GOMEMLIMIT.
func setLimits(size uint64, given int64) {
	if given != math.MaxInt64 {
		budget.SetMemoryLimit(uint64(given / 3 * 2))
		budget.SetAvailable(min(size, uint64(given)/3*4))
		return
	}
	budget.SetMemoryLimit(size / 2)
	budget.SetAvailable(size)
	// A cgroup also counts the buffers of the kernel's sockets, which the collector does not see. Keep the sum of both
	// within seven eighths, but leave the heap at least a quarter.
	besideKernel := max(int64(size/8*7)-budget.KernelBuffers(), int64(size/4))
	debug.SetMemoryLimit(min(int64(size/4*3), besideKernel))
}

// gcPercent returns the collector's headroom (GOGC). given is its value at the start of the process.
func gcPercent(given int) int {
	if budget.PortSockets.Load() > manySockets {
		return min(given, portsGCPercent)
	}
	return given
}

// nextCollection returns a channel that is closed after the next garbage collection. Only a collection
// changes what budget.Memory returns, so an idle process need not wake to look.
func nextCollection() <-chan struct{} {
	done := make(chan struct{})
	// The object is garbage at once. It has a pointer because the runtime may put tiny objects without pointers into one
	// allocation, and then never run the cleanup.
	runtime.AddCleanup(new(*byte), func(done chan struct{}) { close(done) }, done)
	return done
}
