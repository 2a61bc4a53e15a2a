package eventually

import (
	"runtime"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// This file runs tests in virtual time. Tests call [InVirtualTime] instead of synctest.Test, which can crash the race detector.
//
// Go 1.26 gives all timers of a synctest bubble one context of the detector. A goroutine that receives from a timer
// that is already due fires that timer itself, so two threads can use the context at once. The process then dies with
// "ThreadSanitizer: CHECK failed" or SIGSEGV (https://go.dev/issue/78156). A single CPU rules that out. The detector
// still finds races there, because it looks for missing synchronization and not for accesses at the same instant.

// InVirtualTime is [synctest.Test]. With the race detector, the whole process has GOMAXPROCS=1 until its last bubble has ended.
func InVirtualTime(t *testing.T, f func(*testing.T)) {
	t.Helper()
	if tier.Race {
		defer useOneCPU()()
	}
	synctest.Test(t, f)
}

var running struct {
	mu          sync.Mutex
	bubbles     int
	formerProcs int // GOMAXPROCS before the first of the bubbles
}

func useOneCPU() (release func()) {
	running.mu.Lock()
	defer running.mu.Unlock()
	if running.bubbles++; running.bubbles == 1 {
		running.formerProcs = runtime.GOMAXPROCS(1)
	}
	return func() {
		running.mu.Lock()
		defer running.mu.Unlock()
		if running.bubbles--; running.bubbles == 0 {
			runtime.GOMAXPROCS(running.formerProcs)
		}
	}
}
