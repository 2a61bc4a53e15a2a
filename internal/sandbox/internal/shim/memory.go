package shim

import (
	"runtime"
	"runtime/debug"
	"time"

	"github.com/ovnd/ovnd/internal/proc/startmem"
)

const (
	// setupGCPercent puts the first garbage collection after a usual set-up: at 160 MB, half of which package prefault
	// has used up. A shim is started without any.
	setupGCPercent = 4000
	// releaseDelay spares short commands the cost of releaseMemorySoon.
	releaseDelay = 300 * time.Millisecond
	// maxProcs limits the threads and caches of the garbage collector.
	maxProcs = 2
)

// releaseMemorySoon makes a process that has finished its set-up as small as it can be.
func releaseMemorySoon() {
	time.AfterFunc(releaseDelay, func() {
		runtime.GOMAXPROCS(min(runtime.GOMAXPROCS(0), maxProcs))
		startmem.ReleaseHeap()
		_ = startmem.ShedProgram() // it works without
		debug.SetGCPercent(100)
	})
}
