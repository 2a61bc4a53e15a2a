// Package congestion decides what a TCP sender transmits, and when: CUBIC (RFC 9438) with pacing and
// RACK-TLP loss detection (RFC 8985). It knows sequence numbers and times, but no packets and no clock.
//
// A connection gets it if its handshake takes 5 ms or more. It differs from the kernel's CUBIC:
//
//   - Slow start pauses while packets wait in a queue for 8 ms or more.
//   - After a loss 0.7 of the window stays, and up to 0.85 if the path has no queue. With random
//     loss a connection is therefore faster than one of the kernel's, and slower than two.
//   - A reduction is undone if the packets were only late. Each packet has the round-trip time from
//     when it was sent, so a change from a relay to a direct path causes no retransmission.
//   - A round trip counts at most as 1 s, or as four times the usual one, so a suspended process
//     continues at its earlier speed. The least round-trip time is that of the last 30 to 60 s.
package congestion

import (
	"math"
	"time"
)

const (
	// queueEvidence is the number of delayed packets in a row that shows a queue, and not jitter.
	queueEvidence = 16
	// idlePackets is the number of first packets whose delays count as jitter: three rounds of slow start.
	idlePackets = 7 * initialWindow
	// For carefulRounds after a queue, slow start has only carefulGrowth of its growth: the conservative
	// slow start of RFC 9406.
	carefulGrowth = 0.25
	carefulRounds = 3
)

// A Control is the state of one sender. Times count from any fixed moment. It is not safe for
// concurrent use.
type Control struct {
	una, next uint32 // SND.UNA and SND.NXT
	board     scoreboard
	window    cubic
	rtt       rttStats
	round     round
	pacer     pacer
	rack      rack
	recovery  recovery
	delayed   int           // packets in a row that have waited in a queue
	grown     bool          // by slow start, since the window was last fitted to the line
	fitted    float64       // the window after that; jitter must not wear it down
	lastAck   time.Duration // the last delivery, or the start of a flight
}

// A round lasts until a packet is delivered that was sent after its start.
type round struct {
	serial         uint64        // of the last transmission before it
	peak, lastPeak int           // the most packets in flight, in this round and the previous one
	minRTT         time.Duration // 0 before the first sample
	careful        int           // rounds of conservative slow start, this one included
}

// New returns the state of a connection whose first byte has sequence number seq, and whose
// handshake took rtt.
func New(seq uint32, rtt time.Duration) Control {
	stats := rttStats{smoothed: min(rtt, stallTime)}
	return Control{una: seq, next: seq, window: newCubic(), rtt: stats, grown: true, fitted: initialWindow}
}

// Unacked returns the sequence numbers that were sent and are not acknowledged.
func (c *Control) Unacked() Range { return Range{c.una, c.next} }

// Window returns the congestion window in packets.
func (c *Control) Window() int { return int(c.window.cwnd) }

// Next returns the sequence numbers to transmit now, and records them as sent: lost ones first, then
// new ones before end. The range has at most limit packets of mss bytes. ok is false if no data
// is queued, the window is full, or pacing delays the next packet.
func (c *Control) Next(now time.Duration, end uint32, mss, limit int) (r Range, ok bool) {
	if p := c.nextResend(); p != nil {
		c.board.resend(p, now, c.rtt.smoothed)
		return p.Range, true
	}
	if c.una == c.next {
		c.lastAck = now
	}
	r.Start = c.next
	interval, queued := c.packetInterval(), (int(end-c.next)+mss-1)/mss
	for range min(c.pacer.allowance(now, interval, min(c.room(), queued)), limit) {
		size := min(end-c.next, uint32(mss))
		c.board.add(Range{c.next, c.next + size}, now, c.rtt.smoothed)
		c.next += size
		c.pacer.next += interval
		c.rack.lastSend = now
	}
	r.End = c.next
	c.round.peak = max(c.round.peak, c.board.count[inFlight])
	return r, r.Start != r.End
}

// Deadline returns when to call [Control.Expire] and [Control.Next]. ok is false if there is no need.
func (c *Control) Deadline() (at time.Duration, ok bool) {
	at, ok = c.lossDeadline()
	pacerFirst := !ok || c.pacer.next < at
	if c.pacer.waiting && pacerFirst {
		return c.pacer.next, true
	}
	return at, ok
}

// room returns the number of packets that the window allows now.
func (c *Control) room() int { return c.Window() - c.board.count[inFlight] }

// Ack processes a cumulative ACK and its SACK blocks. It ignores what was never sent.
func (c *Control) Ack(now time.Duration, ack uint32, sacks []Range) {
	if Before(c.next, ack) {
		return
	}
	var d delivery
	if Before(c.una, ack) {
		c.deliver(now, Range{c.una, ack}, &d)
		c.board.forget(ack)
		c.una = ack
	}
	for _, r := range sacks {
		if Before(c.una, r.End) && Before(r.Start, r.End) && !Before(c.next, r.End) {
			c.deliver(now, r, &d)
		}
	}
	if d.packets > 0 {
		c.measure(now, d)
		c.undoIfSpurious(d.spurious)
		c.detectLoss(now)
		c.adjustWindow(now, d.packets)
		c.lastAck, c.rack.probes = now, 0
	}
	if c.recovery.state != open && !Before(c.una, c.recovery.end) {
		c.recovery = recovery{}
	}
}

// A delivery is the news in one ACK.
type delivery struct {
	packets  int
	spurious int           // packets that were declared lost, and only late
	serial   uint64        // of the newest packet; 0 if that is unknown
	rtt      time.Duration // of that packet
	usualRTT time.Duration // when that packet was sent
	resent   bool          // that packet is a retransmission
}

// deliver marks the packets in r as delivered, and adds them to d.
func (c *Control) deliver(now time.Duration, r Range, d *delivery) {
	packets := c.board.within(r)
	for i := range packets {
		p := &packets[i]
		if p.state == delivered {
			continue
		}
		c.board.set(p, delivered)
		d.packets++
		rtt := now - p.sentAt
		tooEarly := p.resent && rtt < c.rtt.min*3/4 // so an earlier transmission has arrived
		originalArrived := tooEarly || !p.resent
		if p.suspect && originalArrived {
			d.spurious++
		}
		if !tooEarly && p.serial > d.serial {
			d.serial, d.resent = p.serial, p.resent
			d.rtt, d.usualRTT = rtt, p.rtt
		}
	}
}

// measure takes the round-trip time of a delivery, and counts rounds.
func (c *Control) measure(now time.Duration, d delivery) {
	if d.serial > c.rack.serial {
		c.rack.serial, c.rack.rtt = d.serial, d.rtt
	}
	if d.serial > c.round.serial {
		c.endRound()
	}
	if d.serial == 0 || d.resent { // Karn's algorithm
		return
	}
	c.rtt.add(now, min(d.rtt, longestRTT(d.usualRTT)))
	c.pacer.next = min(c.pacer.next, now+c.rtt.smoothed+burstTime) // it may stem from a stall
	if c.round.minRTT == 0 || d.rtt < c.round.minRTT {
		c.round.minRTT = d.rtt
	}
	c.delayed += d.packets
	if c.board.serial <= idlePackets {
		c.rtt.idle = max(c.rtt.idle, c.rtt.smoothed)
	}
	limit := c.rtt.queueDelay()
	if !c.grown { // the window fits the line: only a nearly empty queue resumes slow start
		limit /= 4
	}
	if d.rtt <= c.rtt.base()+limit {
		c.delayed = 0
	}
}

// endRound begins the next round. A standing queue after slow start takes back the part of the window
// that is in that queue. Once is enough: a queue that stays belongs to other senders.
func (c *Control) endRound() {
	w, limit := &c.window, c.rtt.base()+c.rtt.queueDelay()
	if c.beforeLoss() && c.grown && c.round.minRTT > limit {
		c.grown = false
		share := float64(limit) / float64(max(c.rtt.smoothed, c.round.minRTT))
		w.cwnd = max(w.cwnd*max(share, cubicBeta), c.fitted)
		c.fitted = w.cwnd
		w.plateau, w.reno = 0, 0
	}
	c.round = round{serial: c.board.serial, lastPeak: c.round.peak, careful: max(c.round.careful-1, 0)}
}

// beforeLoss reports whether the connection has never lost a packet.
func (c *Control) beforeLoss() bool { return math.IsInf(c.window.ssthresh, 1) }

// adjustWindow changes the window after packets were delivered. A window that is not used does not grow.
//
// The first slow start pauses while packets wait in a queue, and goes on more slowly if the queue
// drains. HyStart would end it for good, after one round of jitter or one round too late.
func (c *Control) adjustWindow(now time.Duration, packets int) {
	w := &c.window
	used := float64(max(c.round.peak, c.round.lastPeak))
	queued := c.beforeLoss() && c.delayed >= queueEvidence
	growth := float64(packets)
	if queued {
		c.round.careful = carefulRounds
	} else if c.round.careful > 0 {
		growth *= carefulGrowth
	}
	switch {
	case c.recovery.state == fastRecovery: // no bursts: at most twice as fast as the ACKs
		w.cwnd = min(w.ssthresh, float64(max(c.board.count[inFlight]+2*packets, initialWindow)))
	case w.cwnd < w.ssthresh && !queued:
		if w.cwnd < 2*used {
			w.slowStart(growth)
			c.grown = true
		}
	case w.cwnd < used+minWindow:
		w.avoidCongestion(packets, now-c.lastAck, c.rtt.smoothed)
	}
}
