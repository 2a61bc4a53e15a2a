package backoff

import (
	"context"
	"math"
	"testing"
	"testing/synctest"
	"time"
)

func TestDelay(t *testing.T) {
	for n, want := range map[int]time.Duration{-1: 3, 0: 3, 1: 6, 2: 12, 3: 20, math.MaxInt: 20} {
		if got := Delay(3, 20, n); got != want {
			t.Errorf("doubled %d times: %d, want %d", n, got, want)
		}
	}
}

func TestWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		b, began := New(time.Second, 3*time.Second), time.Now()
		for _, want := range []time.Duration{1, 3, 6, 9} {
			if !b.Wait(ctx) || time.Since(began) != want*time.Second {
				t.Fatalf("woke after %v, want %d s", time.Since(began), want)
			}
		}
		if b.Wait(ctx) {
			t.Error("Wait outlasted its context")
		}
		b.Reset()
		if got := b.Next(); got != time.Second {
			t.Errorf("%v after Reset", got)
		}
	})
}
