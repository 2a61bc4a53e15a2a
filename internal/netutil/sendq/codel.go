package sendq

import (
	"math"
	"time"
)

// CoDel's parameters (RFC 8289).
const (
	codelTarget   = 5 * time.Millisecond
	codelInterval = 100 * time.Millisecond
)

// A codel decides when a queue drops a packet. TCP inside a TLS connection loses nothing by itself, so it
// would keep the queue full and delay all other flows (bufferbloat).
type codel struct {
	nextDrop time.Duration // 0: the delay is below the target
	count    int           // drops since it has exceeded the target
}

// shouldDrop takes the time that a packet has waited, and reports whether one should be dropped: after an
// interval above the target, and then at intervals that shrink.
func (c *codel) shouldDrop(waited, now time.Duration) bool {
	switch {
	case waited < codelTarget:
		c.rest()
	case c.nextDrop == 0:
		c.nextDrop = now + codelInterval
	case now >= c.nextDrop:
		c.count++
		c.nextDrop = now + time.Duration(float64(codelInterval)/math.Sqrt(float64(c.count)))
		return true
	}
	return false
}

// rest notes that the queue causes no delay.
func (c *codel) rest() { *c = codel{} }
