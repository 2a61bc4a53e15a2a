package wakeup

import (
	"iter"
	"sync"
	"time"
)

// This file has timers for periodic housekeeping that fire together. Waking an idle process
// costs far more than such work does, so a node should wake once a second, not once for each timer.
//
// The timers fire at multiples of their interval since the start of the process. The first wait is
// therefore shorter than the interval.

var epoch = time.Now()

// until returns the time until the next multiple of d since epoch: more than 0, at most d.
func until(d time.Duration) time.Duration {
	// The difference is negative in synctest's virtual time.
	return d - (time.Since(epoch)%d+d)%d
}

// AlignedAfter returns a channel that receives the time at the next multiple of d, which must be positive.
func AlignedAfter(d time.Duration) <-chan time.Time { return time.After(until(d)) }

// AlignedAfterFunc is [time.AfterFunc] for the next multiple of d, which must be positive.
func AlignedAfterFunc(d time.Duration, f func()) *time.Timer { return time.AfterFunc(until(d), f) }

// An AlignedTicker is like a [time.Ticker]. It drops ticks for a slow receiver.
type AlignedTicker struct {
	C <-chan time.Time

	mu    sync.Mutex
	timer *time.Timer // nil: stopped
}

// NewAlignedTicker returns a ticker that ticks at each multiple of d, which must be positive. The caller has to stop it.
func NewAlignedTicker(d time.Duration) *AlignedTicker {
	c := make(chan time.Time, 1)
	t := &AlignedTicker{C: c}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.timer = time.AfterFunc(until(d), func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		if t.timer == nil {
			return
		}
		t.timer.Reset(until(d))
		select {
		case c <- time.Now():
		default:
		}
	})
	return t
}

// Stop ends the ticks. One tick may still be waiting in C.
func (t *AlignedTicker) Stop() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.timer != nil {
		t.timer.Stop()
		t.timer = nil
	}
}

// AlignedTicks yields the ticks of an [AlignedTicker] until done is closed.
func AlignedTicks(done <-chan struct{}, d time.Duration) iter.Seq[time.Time] {
	return func(yield func(time.Time) bool) {
		tick := NewAlignedTicker(d)
		defer tick.Stop()
		for more := true; more; {
			select {
			case <-done:
				return
			case now := <-tick.C:
				more = !Closed(done) && yield(now) // select picks at random if both are ready
			}
		}
	}
}
