//go:build linux

// Package startmem lets a long-running process give back the memory that only the start of a large program needs.
package startmem

import (
	"runtime"
	"runtime/debug"

	"github.com/ovnd/ovnd/internal/proc/startmem/prefault"
)

// ReleaseHeap frees the garbage of the start and undoes [prefault.Heap], whose ballast counts as live until then.
// Call it before allocating large buffers that mostly stay untouched: in reused memory the runtime has to clear them.
// It takes some milliseconds.
func ReleaseHeap() {
	// The runtime releases only pages that it has used, so use the rest of the last huge page.
	runtime.KeepAlive(make([]byte, prefault.HugePage))
	prefault.SplitHeap()
	debug.FreeOSMemory()
}
