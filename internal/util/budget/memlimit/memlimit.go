// Package memlimit gives a node's process its limit of memory, and tells package budget when that is reached. It
// changes the settings of the garbage collector, so libraries such as ovnet must not import it.
package memlimit

import (
	"context"
	"math"
	"runtime"
	"runtime/debug"
	"time"

	"github.com/ovnd/ovnd/internal/util/budget"
)

// recheckInterval is the time between two forced collections while memory is short. A process that
// refuses connections allocates too little to find out by itself that the others have ended.
const recheckInterval = 2 * time.Second

// leastAvailable keeps the limit above the 25 MiB that an idle node uses.
const leastAvailable = 80 << 20

// Watch enforces the limit of memory until ctx ends. available returns the bytes that the process
// can have at most. The limit is half of that, and the garbage collector keeps the process below three
// quarters, or less if the kernel's buffers need the room. If the collector has a limit already (GOMEMLIMIT),
// ours is two thirds of that one.
func Watch(ctx context.Context, available func() uint64) {
	given := debug.SetMemoryLimit(-1)
	defer debug.SetMemoryLimit(given)
	defer budget.SetMemoryShort(false)
	defer budget.SetMemoryLimit(0)
	defer budget.SetAvailable(0)
	var size uint64
	for asked := (time.Time{}); ctx.Err() == nil; {
		if time.Since(asked) >= recheckInterval {
			size, asked = max(available(), leastAvailable), time.Now()
		}
		setLimits(size, given)
		collected := nextCollection()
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

// setLimits divides size bytes. given is the collector's limit at the start.
func setLimits(size uint64, given int64) {
	if given != math.MaxInt64 {
		budget.SetMemoryLimit(uint64(given / 3 * 2))
		budget.SetAvailable(min(size, uint64(given)/3*4))
		return
	}
	budget.SetMemoryLimit(size / 2)
	budget.SetAvailable(size)
	besideKernel := max(int64(size/8*7)-budget.KernelBuffers(), int64(size/4))
	debug.SetMemoryLimit(min(int64(size/4*3), besideKernel))
}

// nextCollection returns a channel that is closed after the next garbage collection. Only a collection
// changes what budget.Memory returns, so an idle process need not wake to look.
func nextCollection() <-chan struct{} {
	done := make(chan struct{})
	runtime.AddCleanup(new(*byte), func(done chan struct{}) { close(done) }, done)
	return done
}
