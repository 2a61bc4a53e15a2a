package dataplane

import (
	"math"
	"time"
)

// Active queue management. The receive buffer of the underlay's socket is the only
// queue on the inbound path. A bulk flow fills it, and every other packet waits
// behind. Like CoDel (RFC 8289) the queueManager marks or drops single packets
// before the buffer overflows; the kernel's tail drop comes later and takes 64
// segments at once.
//
// CoDel measures how long packets waited. Here that time is estimated from the
// length of the queue and the worker's rate, which for sealed packets is a half or
// a third.
const (
	// targetDelay is the acceptable standing delay. Less leaves the worker idle
	// while senders speed up again.
	targetDelay = 400 * time.Microsecond
	// maxTarget and minTarget are the limits of targetDelay in bytes, in the kernel's
	// accounting. A worker that has waited for a CPU seems slow, and every TCP
	// flow needs some super-packets in flight: with less than minTarget, flows on a
	// busy machine would constantly lose packets.
	maxTarget = 1 << 20
	minTarget = 512 << 10
	// targetInterval is how long the queue must be too long before a packet is
	// marked: some round trips between machines of one site.
	targetInterval = time.Millisecond
	// checkInterval is the time between two checks of the queue, each a system
	// call.
	checkInterval = targetInterval / 5
	// bulkRun is the size in bytes of runs of datagrams that are checked: those
	// make the queue.
	bulkRun = 16 << 10
)

// A queueManager decides which packets carry a congestion mark because of a
// standing queue.
type queueManager struct {
	checked time.Time
	handled int       // bytes since then
	emptied bool      // the queue was empty at some time since then
	rate    float64   // bytes per second, moving average
	since   time.Time // when the queue last became too long
	marking bool
	next    time.Time // when to mark the next packet
	count   int       // marks since marking began
}

// checkDue counts a run of datagrams, and reports whether the queue must be checked
// again.
func (q *queueManager) checkDue(bytes int, now time.Time) bool {
	q.handled += bytes
	passed := now.Sub(q.checked)
	if passed < checkInterval {
		return false
	}
	if q.emptied && passed >= targetInterval {
		q.drained() // a new burst, not a standing queue
	}
	q.rate += (float64(q.handled)/passed.Seconds() - q.rate) / 8
	q.checked, q.handled, q.emptied = now, 0, false
	return true
}

// drained records that the queue is short again.
func (q *queueManager) drained() { q.since, q.marking = time.Time{}, false }

// limit returns the acceptable length of a standing queue in bytes.
func (q *queueManager) limit() int {
	return min(max(int(q.rate*targetDelay.Seconds()), minTarget), maxTarget)
}

// shouldMark reports whether a packet must carry a congestion mark when queued bytes
// wait after it (RFC 8289 §5).
func (q *queueManager) shouldMark(queued int, now time.Time) bool {
	switch {
	case queued < q.limit():
		q.drained()
		return false
	case q.since.IsZero():
		q.since = now
		return false
	case now.Sub(q.since) < targetInterval:
		return false
	case !q.marking:
		q.marking = true
		// Soon after the last phase, marking starts at the rate that was needed then.
		if now.Sub(q.next) < 8*targetInterval && q.count > 2 {
			q.count -= 2
		} else {
			q.count = 1
		}
		q.next = now.Add(q.interval())
		return true
	case now.After(q.next):
		q.count++
		q.next = q.next.Add(q.interval())
		return true
	}
	return false
}

// interval returns the time until the next mark. It gets shorter each time, which
// makes TCP slow down evenly.
func (q *queueManager) interval() time.Duration {
	return time.Duration(float64(targetInterval) / math.Sqrt(float64(q.count)))
}
