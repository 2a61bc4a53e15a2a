//go:build !race

// Synctest crashes under the race detector before Go 1.27.

package wakeup

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestTimersFireTogether(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fast := NewAlignedTicker(time.Second)
		defer fast.Stop()
		last := <-fast.C
		time.Sleep(300 * time.Millisecond)
		slow := NewAlignedTicker(2 * time.Second)
		if got := (<-AlignedAfter(time.Second)).Sub(last); got != time.Second {
			t.Errorf("After fires %v after a tick, want 1s", got)
		}
		for range 3 {
			if got := (<-slow.C).Sub(last); got%time.Second != 0 {
				t.Errorf("a later ticker ticks %v after the first, want whole seconds", got)
			}
		}
		slow.Stop()
		slow.Stop()
		time.Sleep(time.Minute)
		if len(slow.C) > 0 {
			t.Error("a stopped ticker ticks")
		}
	})
}
