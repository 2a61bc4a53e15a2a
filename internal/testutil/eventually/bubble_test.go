package eventually_test

import (
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// With the race detector and plain synctest.Test, this crashes the process.
func TestTimersThatAreDueAtOnce(t *testing.T) {
	const procs = 4
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(procs))
	var bubbles sync.WaitGroup
	for _, timers := range []int{100, 50_000} { // the end of the short bubble must not expose the long one
		bubbles.Go(func() {
			t.Run("", func(t *testing.T) {
				eventually.InVirtualTime(t, func(*testing.T) { fireDueTimers(procs, timers) })
			})
		})
	}
	bubbles.Wait()
	if got := runtime.GOMAXPROCS(0); got != procs {
		t.Errorf("GOMAXPROCS is %d after the last bubble, want %d", got, procs)
	}
}

func fireDueTimers(goroutines, timersEach int) {
	var all sync.WaitGroup
	for range goroutines {
		all.Go(func() {
			for range timersEach {
				<-time.After(0)
			}
		})
	}
	all.Wait()
}
