//go:build !race

// Before Go 1.27 the race detector does not support synctest.

package image

import (
	"context"
	"testing"
	"testing/synctest"
	"time"
)

// TestFlightsDoNotOverlap: work that was cancelled may still use its files when the next
// caller comes.
func TestFlightsDoNotOverlap(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var f flights
		running, runs := 0, 0
		work := func(ctx context.Context) error {
			runs++
			if running++; running > 1 {
				t.Error("two executions at a time")
			}
			select {
			case <-ctx.Done():
			case <-time.After(time.Minute):
			}
			time.Sleep(time.Second) // clean up
			running--
			return ctx.Err()
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if err := f.do(ctx, "k", work); err == nil {
			t.Error("a cancelled caller gets no error")
		}
		if err := f.do(t.Context(), "k", work); err != nil || runs != 2 {
			t.Errorf("the next caller: error %v after %d executions, want a new one that succeeds", err, runs)
		}
	})
}
