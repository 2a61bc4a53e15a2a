package sendq

import (
	"math"
	"time"
)

// CoDel's parameters (RFC 8289).
const (
	codelTarget   = 5 * time.Millisecond
	codelInterval = 100 * time.Millisecond // the minimum
	// On a long path the interval is this many round trips, up to maxInterval. The connection itself
	// needs several round trips to widen its window, and a drop in that time would end a flow's slow start early.
	intervalRTTs = 4
	maxInterval  = time.Second
)

// A codel decides when a queue drops a packet. TCP that is tunneled in a TLS connection never sees a loss, so without
// drops it would keep the queue full and delay all other flows (bufferbloat).
type codel struct {
	minRTT   time.Duration // of the connection; 0: unknown
	nextDrop time.Duration // 0: the delay is below the target
	count    int           // drops since it has exceeded the target
}

// shouldDrop takes the time that a packet has waited, and reports whether to drop a packet. The first drop comes when
// the delay has been above the target for one interval. Further drops follow at shrinking intervals.
func (c *codel) shouldDrop(waited, now time.Duration) bool {
	switch {
	case waited < codelTarget:
		c.rest()
	case c.nextDrop == 0:
		c.nextDrop = now + c.interval()
	case now >= c.nextDrop:
		c.count++
		c.nextDrop = now + time.Duration(float64(c.interval())/math.Sqrt(float64(c.count)))
		return true
	}
	return false
}

func (c *codel) interval() time.Duration {
	return min(max(intervalRTTs*c.minRTT, codelInterval), maxInterval)
}

// rest notes that the queue causes no delay.
func (c *codel) rest() { c.nextDrop, c.count = 0, 0 }
