package congestion

import "time"

const (
	// A round trip above both stallTime and rttFactor times the usual one comes from a stall, such as a
	// suspended process, and counts only up to that bound. A path that has become so slow is learned
	// in a few rounds.
	stallTime = time.Second
	rttFactor = 4
	// The least round-trip time is that of the last one or two periods, so that it follows a new path.
	minRTTPeriod = 30 * time.Second
)

// rttStats has round-trip times.
type rttStats struct {
	min       time.Duration // 0 before the first sample
	periodMin time.Duration // of the current period
	periodEnd time.Duration
	smoothed  time.Duration
	idle      time.Duration // the longest smoothed time while the window was too small to build a queue
}

// longestRTT returns the longest sample that counts on a path with a usual round-trip time.
func longestRTT(usual time.Duration) time.Duration { return max(rttFactor*usual, stallTime) }

// LongestRTT returns the longest round-trip time that the path explains. A longer one is a stall.
func (c *Control) LongestRTT() time.Duration { return longestRTT(c.rtt.smoothed) }

func (r *rttStats) add(now, sample time.Duration) {
	sample = max(sample, time.Microsecond)
	if now >= r.periodEnd {
		r.min, r.periodMin = r.periodMin, sample
		r.periodEnd = now + minRTTPeriod
	}
	r.periodMin = min(r.periodMin, sample)
	if r.min == 0 || sample < r.min {
		r.min = sample
	}
	r.smoothed += (sample - r.smoothed) / 8
	r.smoothed = min(r.smoothed, rttFactor*sample) // forget a stall at once
}

// base is the round-trip time without a queue, with the line's jitter.
func (r *rttStats) base() time.Duration { return min(max(r.idle, r.min), r.min*3/2) }

// queueDelay is the delay from which the line has a queue (RFC 9406, section 4.2). With the RFC's
// least value of 4 ms, a radio or a busy CPU would keep the window too small for the line.
func (r *rttStats) queueDelay() time.Duration {
	return min(max(r.min/8, 8*time.Millisecond), 16*time.Millisecond)
}

// IsNear reports whether a round trip has lately taken at most limit.
func (c *Control) IsNear(limit time.Duration) bool { return c.rtt.min != 0 && c.rtt.min <= limit }
