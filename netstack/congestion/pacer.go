package congestion

import "time"

const (
	// The pacing rate in windows per round trip. That of slow start still builds a short queue
	// before the line is full, which ends it before the line's buffer overflows.
	slowStartGain = 3
	steadyGain    = 1.25
	// burstTime is how far a sender may be ahead of that rate, and minBurst the same in packets.
	// Timers are not more exact, and each burst costs a system call.
	burstTime = 2 * time.Millisecond
	minBurst  = initialWindow
)

// A pacer spreads a window over the round trip, so that its packets fit short queues.
type pacer struct {
	next    time.Duration // when the packets that were sent have had their time
	waiting bool          // for next; the window and the data would allow more
}

// allowance returns how many of wanted packets may be sent now, if each takes interval. A timer
// that fires late loses no time, but an idle sender saves up none.
func (p *pacer) allowance(now, interval time.Duration, wanted int) int {
	if !p.waiting {
		p.next = max(p.next, now)
	}
	allowed := max(int((now+max(burstTime, minBurst*interval)-p.next)/interval), 0)
	if allowed < min(wanted, minBurst) {
		allowed = 0
	}
	p.waiting = allowed < wanted
	return min(allowed, wanted)
}

// packetInterval returns the time of one packet at the pacing rate.
func (c *Control) packetInterval() time.Duration {
	gain := steadyGain
	if c.window.cwnd < c.window.ssthresh/2 && c.round.careful == 0 {
		gain = slowStartGain
	}
	return max(time.Duration(float64(c.rtt.smoothed)/c.window.cwnd/gain), 1)
}
