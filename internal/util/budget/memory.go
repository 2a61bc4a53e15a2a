package budget

import (
	"runtime/metrics"
	"sync/atomic"
)

/* The limit of the heap

The budget for buffers knows only the buffers that have joined it. Idle connections, UDP flows and the daemon's own
state take memory too, so a daemon has a second limit, for its live heap and stacks: half of the available memory, and
at least 40 MiB, or else two thirds of GOMEMLIMIT if that is set. At this limit new connections are refused, and each
buffer shrinks at its next update. Unlike a full budget, it starts no sweeps, so it does not shrink idle buffers.

Package memlimit sets and watches this limit, and this file only holds the result. They are separate because programs
that import ovnet link this package, and their garbage collector's settings must not change. */

var (
	memoryLimit atomic.Uint64 // 0: none
	memoryShort atomic.Bool
)

// SetMemoryLimit sets the limit that [Memory] returns.
func SetMemoryLimit(bytes uint64) { memoryLimit.Store(bytes) }

// SetMemoryShort says whether the heap has reached its limit. Connections are then refused, and buffers shrink.
func SetMemoryShort(short bool) { memoryShort.Store(short) }

// Memory returns the bytes that were in use at the last garbage collection, and the limit at which
// connections are refused. The limit is 0 unless package memlimit has set it.
func Memory() (used, limit uint64) {
	samples := []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/memory/classes/heap/stacks:bytes"}}
	metrics.Read(samples)
	return samples[0].Value.Uint64() + samples[1].Value.Uint64(), memoryLimit.Load()
}

// MemoryShort reports whether connections are refused for lack of memory.
func MemoryShort() bool { return memoryShort.Load() || buffers.full() }
