package flowlog

import (
	"slices"
	"time"
)

// The clock alone does not prove that a file is old: one start with a clock that is ahead would erase the log.
// So a file expires only if the later files span the retention time too, or if the clock has run that long without a jump.

// A gap between two files counts toward a file's age only if it is at most the retention time divided by gapShare. A
// longer gap may be a jump of the clock.
const gapShare = 10

// A clockWatch measures for how long the wall clock has kept step with the monotonic clock.
type clockWatch struct{ since time.Time }

// steadyFor returns the time since the first call, or since the last call that found a jump of more than tolerance.
func (w *clockWatch) steadyFor(now time.Time, tolerance time.Duration) time.Duration {
	drift := now.Round(0).Sub(w.since.Round(0)) - now.Sub(w.since)
	if w.since.IsZero() || drift.Abs() > tolerance {
		w.since = now
	}
	return now.Sub(w.since)
}

// expired returns how many of the oldest periods are beyond the retention.
func (s *store) expired(list []period, now time.Time) int {
	maxGap := s.retention / gapShare
	steady := s.clock.steadyFor(now, maxGap)
	age, later := time.Duration(0), now.Unix()
	for i, p := range slices.Backward(list) {
		gap := time.Unix(later, 0).Sub(time.Unix(p.end(), 0))
		if gap < 0 { // the period has not ended, or the clock was ahead
			continue
		}
		if gap <= maxGap {
			age += gap
		}
		if byClock := now.Sub(time.Unix(p.end(), 0)); byClock >= s.retention && max(age, steady) >= s.retention {
			return i + 1
		}
		age += time.Duration(p.length) * time.Second
		later = p.start
	}
	return 0
}
