package budget

import (
	"runtime/metrics"
	"sync"
	"sync/atomic"
)

var (
	memoryLimit atomic.Uint64 // 0: none
	memoryShort atomic.Bool
	subscribers sync.Map // of *func(short bool)
)

// OnShortage makes [SetMemoryShort] call f repeatedly while memory is short, and once with false when that has
// ended. A call may still run when stop has returned.
func OnShortage(f func(short bool)) (stop func()) {
	subscribers.Store(&f, nil)
	return func() { subscribers.Delete(&f) }
}

// SetMemoryLimit sets the limit that [Memory] returns.
func SetMemoryLimit(bytes uint64) { memoryLimit.Store(bytes) }

// SetMemoryShort says whether connections are refused for lack of memory.
func SetMemoryShort(short bool) {
	if was := memoryShort.Swap(short); !was && !short {
		return
	}
	for f := range subscribers.Range {
		(*f.(*func(bool)))(short)
	}
}

// Memory returns the bytes that were in use at the last garbage collection, and the limit at which
// connections are refused. The limit is 0 unless package memlimit has set it.
func Memory() (used, limit uint64) {
	samples := []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/memory/classes/heap/stacks:bytes"}}
	metrics.Read(samples)
	return samples[0].Value.Uint64() + samples[1].Value.Uint64(), memoryLimit.Load()
}

// MemoryShort reports whether connections are refused for lack of memory.
func MemoryShort() bool { return memoryShort.Load() }
