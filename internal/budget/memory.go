package budget

import (
	"context"
	"math"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"sync"
	"sync/atomic"
	"time"
)

// recheckInterval is the time between two forced collections while memory is short. A process that
// refuses connections allocates too little to find out by itself that the others have ended.
const recheckInterval = 2 * time.Second

// leastAvailable keeps the limit above the 25 MiB that an idle node uses.
const leastAvailable = 80 << 20

var (
	memoryLimit atomic.Uint64 // 0: none
	memoryShort atomic.Bool
	subscribers sync.Map // of *func(short bool)
)

// OnShortage makes [WatchMemory] call f repeatedly while memory is short, and once with false when that has
// ended. A call may still run when stop has returned.
func OnShortage(f func(short bool)) (stop func()) {
	subscribers.Store(&f, nil)
	return func() { subscribers.Delete(&f) }
}

func setMemoryShort(short bool) {
	if was := memoryShort.Swap(short); !was && !short {
		return
	}
	for f := range subscribers.Range {
		(*f.(*func(bool)))(short)
	}
}

// Memory returns the bytes that were in use at the last garbage collection, and the limit at which
// connections are refused. The limit is 0 unless [WatchMemory] runs.
func Memory() (used, limit uint64) {
	samples := []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/memory/classes/heap/stacks:bytes"}}
	metrics.Read(samples)
	return samples[0].Value.Uint64() + samples[1].Value.Uint64(), memoryLimit.Load()
}

// MemoryShort reports whether connections are refused for lack of memory.
func MemoryShort() bool { return memoryShort.Load() }

// WatchMemory enforces the limit of memory until ctx ends. available returns the bytes that the process
// can have at most. The limit is half of that, and the garbage collector keeps the process below three
// quarters. If the collector has a limit already (GOMEMLIMIT), ours is two thirds of that one.
func WatchMemory(ctx context.Context, available func() uint64) {
	given := debug.SetMemoryLimit(-1)
	defer debug.SetMemoryLimit(given)
	defer setMemoryShort(false)
	defer memoryLimit.Store(0)
	memoryLimit.Store(uint64(given / 3 * 2))
	for asked := (time.Time{}); ctx.Err() == nil; {
		if given == math.MaxInt64 && time.Since(asked) >= recheckInterval {
			size := max(available(), leastAvailable)
			asked = time.Now()
			debug.SetMemoryLimit(int64(size / 4 * 3))
			memoryLimit.Store(size / 2)
		}
		collected := nextCollection()
		used, limit := Memory()
		setMemoryShort(used >= limit)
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

// nextCollection returns a channel that is closed after the next garbage collection. Only a collection
// changes what Memory returns, so an idle process need not wake to look.
func nextCollection() <-chan struct{} {
	done := make(chan struct{})
	runtime.AddCleanup(new(*byte), func(done chan struct{}) { close(done) }, done)
	return done
}
