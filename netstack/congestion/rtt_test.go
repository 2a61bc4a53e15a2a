package congestion

import (
	"testing"
	"time"
)

// useDuring continues a transfer for a duration, and returns the share of the line that it had meanwhile.
func (l *line) useDuring(d time.Duration) float64 {
	before := l.acked
	for end := l.now + d; l.now < end; {
		l.advance(endless)
	}
	return float64(l.acked-before) * float64(l.packetTime()) / float64(d)
}

// A suspended process finds all ACKs of its last window when it continues.
func TestRecoversFromSuspension(t *testing.T) {
	for _, pause := range []time.Duration{3 * time.Second, time.Minute, time.Hour} {
		l := line{mbit: 20, rtt: 40 * ms, queue: 50 * ms}
		l.transfer(endless, 2*time.Second)
		l.now += pause
		if use := l.useDuring(time.Second); use < 0.7 {
			t.Errorf("in the second after a pause of %v: %.2f of the capacity", pause, use)
		}
	}
}

func TestRecoversFromSlowHandshake(t *testing.T) {
	l := line{mbit: 20, rtt: 40 * ms, queue: 50 * ms}
	l.connect(0)
	l.control = New(firstSeq, time.Minute)
	if use := l.useDuring(time.Second); use < 0.4 {
		t.Errorf("%.2f of the capacity in the first second", use)
	}
}

func TestLearnsLongerPath(t *testing.T) {
	l := line{mbit: 5, rtt: 10 * ms, queue: 50 * ms}
	l.transfer(endless, time.Second)
	l.rtt = 600 * ms
	l.useDuring(10 * time.Second)
	if got := l.control.rtt.smoothed; got < l.rtt {
		t.Errorf("the smoothed round trip is %v on a path of %v", got, l.rtt)
	}
	l.useDuring(2 * minRTTPeriod)
	if got := l.control.rtt.min; got < l.rtt {
		t.Errorf("the least round trip is %v on a path of %v", got, l.rtt)
	}
}
