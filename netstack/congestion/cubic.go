package congestion

import (
	"math"
	"time"
)

const (
	initialWindow = 10 // packets, RFC 6928
	minWindow     = 2

	// The constants of RFC 9438.
	cubicC     = 0.4
	cubicBeta  = 0.7
	cubicAlpha = 3 * (1 - cubicBeta) / (1 + cubicBeta)

	// shortQueueBeta is the mildest backoff, for a loss without a queue. It is our choice, and leaves a
	// connection less than the share of two of Reno's.
	shortQueueBeta = 0.85
)

// cubic is the congestion window of RFC 9438. All windows count packets.
type cubic struct {
	cwnd, ssthresh float64
	prior          float64       // cwnd before the last reduction
	plateau        float64       // W_max
	reno           float64       // W_est; 0 until congestion avoidance begins
	k              float64       // seconds from the epoch's start to the plateau
	elapsed        time.Duration // of the epoch, without the time in which the window was not full
}

func newCubic() cubic { return cubic{cwnd: initialWindow, ssthresh: math.Inf(1)} }

// slowStart grows the window by packets.
func (c *cubic) slowStart(packets float64) {
	c.cwnd = min(c.cwnd+packets, c.ssthresh)
	c.reno = 0
}

// avoidCongestion grows the window for an ACK of packets that came interval after the last one.
func (c *cubic) avoidCongestion(packets int, interval, rtt time.Duration) {
	if c.reno == 0 {
		c.reno, c.elapsed = c.cwnd, 0
		c.plateau = max(c.plateau, c.cwnd)
		c.k = math.Cbrt((c.plateau - c.cwnd) / cubicC)
	}
	c.elapsed += min(interval, rtt)
	share := float64(packets) / c.cwnd
	if c.prior > 0 && c.reno >= c.prior {
		c.reno += share
	} else {
		c.reno += share * cubicAlpha
	}
	t := (c.elapsed + rtt).Seconds() - c.k
	target := min(max(cubicC*t*t*t+c.plateau, c.cwnd), 1.5*c.cwnd)
	c.cwnd = max(c.cwnd+(target-c.cwnd)*min(share, 1), c.reno)
}

// reduce lowers the slow start threshold to beta times the window after a loss, with fast convergence.
func (c *cubic) reduce(beta float64) {
	if c.cwnd < c.plateau {
		c.plateau = c.cwnd * (1 + beta) / 2
	} else {
		c.plateau = c.cwnd
	}
	c.prior = c.cwnd
	c.ssthresh = max(c.cwnd*beta, minWindow)
	c.reno = 0
}
