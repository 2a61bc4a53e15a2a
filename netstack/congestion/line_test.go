package congestion

import (
	"math"
	"math/rand/v2"
	"slices"
	"time"
)

const (
	testMSS = 1348
	ms      = time.Millisecond
	// firstSeq makes sequence numbers wrap around early in a transfer.
	firstSeq = math.MaxUint32 - 20*testMSS
	step     = 100 * time.Microsecond
)

// A line is a simulated path with a drop-tail queue, a receiver and a sender's timers.
type line struct {
	mbit       float64
	rtt, queue time.Duration
	// fate returns how late a transmission of the packet with an index is, or that it is lost.
	fate func(now time.Duration, index, attempt int) (late time.Duration, lost bool)

	control  Control
	now      time.Duration
	free     time.Duration // when the queue is empty
	arrivals []arrival     // sorted by time; an ACK takes no time of its own
	attempts map[int]int
	got      map[int]bool
	acked    int
	advanced time.Duration

	resent, overflows, timeouts int
	waits                       []time.Duration // in the queue
}

type arrival struct {
	at    time.Duration
	index int
}

func seqOf(index int) uint32 { return firstSeq + uint32(index)*testMSS }

// transfer sends until packets are acknowledged, or for a duration.
func (l *line) transfer(packets int, d time.Duration) {
	l.connect(0)
	for l.now < d && l.acked < packets {
		l.advance(packets)
	}
}

// join starts a transfer through the queue of a running one, and runs both for a duration. It returns
// the new transfer's share of the packets that were acknowledged meanwhile.
func (l *line) join(running *line, d time.Duration) float64 {
	l.connect(running.now)
	before := running.acked
	for end := l.now + d; l.now < end; {
		l.free = running.free
		l.advance(endless)
		running.free = l.free
		running.advance(endless)
	}
	return float64(l.acked) / float64(l.acked+running.acked-before)
}

// connect makes a handshake at the time now.
func (l *line) connect(now time.Duration) {
	l.control = New(firstSeq, l.rtt)
	l.attempts, l.got = make(map[int]int), make(map[int]bool)
	l.now, l.advanced = now, now
}

// advance simulates one step of a transfer of packets.
func (l *line) advance(packets int) {
	for len(l.arrivals) > 0 && l.arrivals[0].at <= l.now {
		l.receive(l.arrivals[0].index)
		l.arrivals = l.arrivals[1:]
		l.send(packets)
	}
	l.control.Expire(l.now)
	if l.now-l.advanced > max(l.control.rtt.smoothed, l.rtt)+200*ms { // gVisor measures retransmissions too
		l.control.Timeout(l.now)
		l.advanced = l.now
		l.timeouts++
	}
	l.send(packets)
	l.now += step
}

func (l *line) send(packets int) {
	for {
		r, ok := l.control.Next(l.now, seqOf(packets), testMSS, 1)
		if !ok {
			return
		}
		l.transmit(int((r.Start - firstSeq) / testMSS))
	}
}

func (l *line) transmit(index int) {
	attempt := l.attempts[index]
	l.attempts[index]++
	l.resent += min(attempt, 1)
	var late time.Duration
	var lost bool
	if l.fate != nil {
		late, lost = l.fate(l.now, index, attempt)
	}
	wait := max(l.free-l.now, 0)
	if wait > l.queue {
		l.overflows++
	}
	if lost || wait > l.queue {
		return
	}
	l.waits = append(l.waits, wait)
	l.free = l.now + wait + l.packetTime()
	a := arrival{l.free + l.rtt + late, index}
	i := len(l.arrivals)
	for i > 0 && l.arrivals[i-1].at > a.at {
		i--
	}
	l.arrivals = slices.Insert(l.arrivals, i, a)
}

func (l *line) receive(index int) {
	l.got[index] = true
	for l.got[l.acked] {
		l.acked++
		l.advanced = l.now
	}
	l.control.Ack(l.now, seqOf(l.acked), []Range{{seqOf(index), seqOf(index + 1)}})
}

func (l *line) packetTime() time.Duration { return time.Duration(testMSS * 8000 / l.mbit) }

// use returns the share of the line's capacity that was acknowledged.
func (l *line) use() float64 { return float64(l.acked) * float64(l.packetTime()) / float64(l.now) }

func (l *line) medianWait() time.Duration {
	return slices.Sorted(slices.Values(l.waits))[len(l.waits)/2]
}

// randomly makes a share of the transmissions late, and loses another.
func randomly(late, lost float64) func(time.Duration, int, int) (time.Duration, bool) {
	r := rand.New(rand.NewPCG(1, 2))
	return func(time.Duration, int, int) (time.Duration, bool) {
		if r.Float64() < late {
			return 3 * ms, false
		}
		return 0, r.Float64() < lost
	}
}

// jitter delays packets by up to most, and keeps their order. The delay changes every 50 ms.
func jitter(most time.Duration, seed uint64) func(time.Duration, int, int) (time.Duration, bool) {
	r := rand.New(rand.NewPCG(seed, 2))
	var change, delay, release time.Duration
	return func(now time.Duration, _, _ int) (time.Duration, bool) {
		if now >= change {
			change, delay = now+50*ms, time.Duration(r.Int64N(int64(most)))
		}
		release = max(release, now+delay)
		return release - now, false
	}
}

// stalls holds all packets now and then, as a radio or a busy CPU does. The stalls and the times
// between them have exponential distributions with these means.
func stalls(length, pause time.Duration, seed uint64) func(time.Duration, int, int) (time.Duration, bool) {
	r := rand.New(rand.NewPCG(seed, 2))
	var start, end time.Duration
	return func(now time.Duration, _, _ int) (time.Duration, bool) {
		for now >= end {
			start = end + time.Duration(r.ExpFloat64()*float64(pause))
			end = start + time.Duration(r.ExpFloat64()*float64(length))
		}
		if now < start {
			return 0, false
		}
		return end - now, false
	}
}
