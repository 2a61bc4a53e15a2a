package congestion

import (
	"math"
	"testing"
	"time"
)

const endless = 1 << 20 // packets

func TestFillsLines(t *testing.T) {
	for name, l := range map[string]*line{
		"fibre":  {mbit: 300, rtt: 20 * ms, queue: 50 * ms},
		"ocean":  {mbit: 100, rtt: 100 * ms, queue: 50 * ms},
		"mobile": {mbit: 15, rtt: 50 * ms, queue: 200 * ms, fate: randomly(0.01, 0)},
	} {
		l.transfer(endless, 5*time.Second)
		if l.use() < 0.83 || l.resent > 0 || l.medianWait() > l.queue/2 {
			t.Errorf("%s: %.2f of the capacity, %d retransmissions, %v in the queue", name, l.use(), l.resent, l.medianWait())
		}
	}
}

func TestJitterDoesNotEndSlowStart(t *testing.T) {
	for seed := range uint64(7) {
		l := line{mbit: 90, rtt: 100 * ms, queue: 50 * ms, fate: jitter(25*ms, seed)}
		l.transfer(endless, 5*time.Second)
		if l.use() < 0.65 {
			t.Errorf("seed %d: %.2f of the capacity", seed, l.use())
		}
	}
}

func TestStallsDoNotKeepTheWindowSmall(t *testing.T) {
	for seed := range uint64(3) {
		l := line{mbit: 100, rtt: 20 * ms, queue: 50 * ms, fate: stalls(10*ms, 40*ms, seed)}
		l.transfer(endless, 3*time.Second)
		if l.use() < 0.88 {
			t.Errorf("seed %d: %.2f of the capacity", seed, l.use())
		}
	}
}

// Without pacing the bursts of slow start overflow such a queue long before the line is full.
func TestFillsLineWithShortQueue(t *testing.T) {
	l := line{mbit: 90, rtt: 100 * ms, queue: 10 * ms}
	l.transfer(endless, 5*time.Second)
	if l.use() < 0.7 {
		t.Errorf("%.2f of the capacity", l.use())
	}
}

// Nothing but the pacing timer sends the rest of a window whose first packets are all acknowledged.
func TestPacingSetsDeadline(t *testing.T) {
	c := New(0, 100*ms)
	c.window.cwnd = 1000
	first, _ := c.Next(0, 500*testMSS, testMSS, 1000)
	at, ok := c.Deadline()
	if first.End == 500*testMSS || !ok || at > 2*burstTime {
		t.Fatalf("sent %v at once; the deadline is %v, %v", first, at, ok)
	}
	if _, ok := c.Next(at, 500*testMSS, testMSS, 1000); !ok {
		t.Error("nothing is sent at the deadline")
	}
}

func TestResendsOnlyWhatOverflows(t *testing.T) {
	l := line{mbit: 100, rtt: 100 * ms, queue: 5 * ms}
	l.transfer(endless, 3*time.Second)
	if l.overflows == 0 || l.resent != l.overflows || l.timeouts > 0 {
		t.Errorf("%d retransmissions and %d timeouts for %d losses", l.resent, l.timeouts, l.overflows)
	}
}

// With random loss Reno's window is 1.22/√p packets. Ours is larger, but less than that of two connections.
func TestRandomLoss(t *testing.T) {
	for _, p := range []float64{0.002, 0.02} {
		l := line{mbit: 50, rtt: 40 * ms, queue: 50 * ms, fate: randomly(0, p)}
		l.transfer(endless, time.Minute)
		window := float64(l.acked) * float64(l.rtt) / float64(l.now)
		if ratio := window * math.Sqrt(p) / 1.22; ratio < 1.25 || ratio > 2 {
			t.Errorf("loss %v: the window is %.2f times Reno's", p, ratio)
		}
	}
}

// Behind a queue the backoff is CUBIC's, so that other connections get their share.
func TestBackoffFollowsQueue(t *testing.T) {
	for rtt, want := range map[time.Duration]float64{40 * ms: shortQueueBeta, 50 * ms: 0.8, 90 * ms: cubicBeta} {
		c := Control{window: cubic{cwnd: 100, ssthresh: 50}, rtt: rttStats{min: 40 * ms, smoothed: rtt}}
		if got := c.backoff(); got != want {
			t.Errorf("at a round trip of %v: %v, want %v", rtt, got, want)
		}
	}
}

// Slow start reacts to delay, but a sender must not yield to one that reacts only to loss, nor starve it.
func TestSharesLineWithCubic(t *testing.T) {
	for name, path := range map[string]line{
		"DSL":           {mbit: 10, rtt: 30 * ms, queue: 100 * ms},
		"cable":         {mbit: 40, rtt: 20 * ms, queue: 50 * ms},
		"a short queue": {mbit: 50, rtt: 30 * ms, queue: 10 * ms},
	} {
		// After an early loss the other sender has left slow start for good, and is a plain CUBIC.
		cubic := func() *line {
			l := path
			l.fate = func(_ time.Duration, index, attempt int) (time.Duration, bool) {
				return 0, index == 100 && attempt == 0
			}
			return &l
		}
		first, other := path, cubic()
		first.transfer(endless, 3*time.Second)
		early := 1 - other.join(&first, 20*time.Second)

		second, other := path, cubic()
		other.transfer(endless, 3*time.Second)
		late := second.join(other, 20*time.Second)
		t.Logf("%s: the share is %.2f after an earlier start, and %.2f after a later one", name, early, late)
		if min(early, late) < 0.3 || max(early, late) > 0.7 {
			t.Errorf("%s: want shares from 0.3 to 0.7", name)
		}
	}
}

func TestRecoversWithoutTimeout(t *testing.T) {
	const packets = 100
	for name, c := range map[string]struct{ first, last, attempts int }{
		"one packet":       {30, 30, 1},
		"a burst":          {30, 45, 1},
		"a retransmission": {30, 30, 2},
		"the tail":         {packets - 3, packets - 1, 1},
	} {
		l := line{mbit: 50, rtt: 20 * ms, queue: 50 * ms}
		l.fate = func(_ time.Duration, index, attempt int) (time.Duration, bool) {
			return 0, c.first <= index && index <= c.last && attempt < c.attempts
		}
		l.transfer(packets, time.Minute)
		if want := (c.last - c.first + 1) * c.attempts; l.acked != packets || l.timeouts > 0 || l.resent != want {
			t.Errorf("%s: %d packets, %d timeouts, %d retransmissions; want %d, 0, %d", name, l.acked, l.timeouts, l.resent, packets, want)
		}
	}
}

func TestLatePacketsAreNoLoss(t *testing.T) {
	for name, late := range map[string]func(now time.Duration) time.Duration{
		"a faster path": func(now time.Duration) time.Duration {
			if now < time.Second {
				return 40 * ms
			}
			return 0
		},
		"a path so much faster that retransmissions would arrive first": func(now time.Duration) time.Duration {
			if now < time.Second {
				return 150 * ms
			}
			return 0
		},
		"a slower path": func(now time.Duration) time.Duration {
			if now < time.Second {
				return 0
			}
			return 150 * ms
		},
		"a pause": func(now time.Duration) time.Duration {
			if now < time.Second {
				return 0
			}
			return max(1500*ms-now, 0)
		},
	} {
		l := line{mbit: 20, rtt: 40 * ms, queue: time.Second}
		l.fate = func(now time.Duration, _, _ int) (time.Duration, bool) { return late(now), false }
		l.transfer(endless, 2*time.Second)
		if !l.control.beforeLoss() {
			t.Errorf("%s: the slow start threshold is %.0f", name, l.control.window.ssthresh)
		}
	}
}

func TestOutage(t *testing.T) {
	l := line{mbit: 20, rtt: 40 * ms, queue: 50 * ms}
	l.fate = func(now time.Duration, _, _ int) (time.Duration, bool) {
		return 0, now > time.Second && now < 3*time.Second
	}
	l.transfer(endless, 4*time.Second)
	if w := l.control.window.cwnd; w < 50 {
		t.Errorf("a second after an outage the window is %.0f packets; the line holds 74", w)
	}
}

func TestIgnoresAcksOfUnsentData(t *testing.T) {
	c := New(0, 10*ms)
	sent, _ := c.Next(0, 5*testMSS, testMSS, 64)
	c.Ack(10*ms, sent.End+1, nil)
	c.Ack(10*ms, 0, []Range{{testMSS, sent.End + 1}, {3 * testMSS, testMSS}, {1 << 31, testMSS}})
	if c.Unacked() != sent || c.board.count[inFlight] != 5 {
		t.Errorf("unacknowledged: %v, %d packets", c.Unacked(), c.board.count[inFlight])
	}
}
