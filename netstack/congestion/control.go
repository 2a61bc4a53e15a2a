// Package congestion decides what a TCP sender transmits, and when: CUBIC (RFC 9438) with pacing and
// RACK-TLP loss detection (RFC 8985). It knows sequence numbers and times, but no packets and no clock.
//
// A connection gets it if its handshake takes 5 ms or more, or once it sends bulk data. It differs from the kernel's CUBIC:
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

/* How the window finds the size of the line

The congestion window should hold as many packets as the line carries in one round trip. Plain slow start doubles the
window each round until a packet is lost, and by then it has overflowed the line's queue. HyStart ends slow start when
the delay rises, but it decides once. After one round of jitter, as from a radio or a busy CPU, the window stays far
too small, and CUBIC takes long to make that up.

So until the first loss, delay only pauses slow start. A packet counts as delayed if its round trip exceeds that of
the empty line (rttStats.base) by 8 to 16 ms (rttStats.queueDelay).

	evidence                         reaction
	16 delayed packets in a row      slow start pauses, and the window grows only as in congestion avoidance
	a whole round of delayed ones    the window is fitted to the line: it loses the part that waits in the queue
	a packet that is not delayed     slow start goes on, at a quarter of its growth for up to three rounds

A fit takes at most 30 % of the window. From then until slow start goes on, a quarter of those 8 to 16 ms already counts
as delay.

Delay must not starve the sender: another connection that reacts only to loss keeps the queue full, whatever this one
does. So the window is fitted only once after each growth by slow start, and never below the result of the previous
fit. After a loss these rules no longer apply, and the window follows CUBIC (cubic.go, loss.go).

Sequence numbers do not tell which packet was sent last, because a retransmission repeats them. So each transmission
gets a serial number (scoreboard.go). Rounds and loss detection compare these, and "newest" means the highest serial.

The caller reports each ACK to Ack, and calls Expire at the time that Deadline returns. After both, and when it has new
data, it calls Next until there is nothing to send. */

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
	grown     bool          // slow start has grown the window since it was last fitted to the line
	fitted    float64       // the window after the last fit; the floor of later fits, so that jitter cannot wear it down
	lastAck   time.Duration // the last delivery, or the start of a flight
}

// A round lasts until a packet is delivered that was sent after its start.
type round struct {
	serial         uint64        // of the last transmission before the round began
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
		c.lastAck = now // nothing was in flight, so the pause until now was no silence of the peer
	}
	r.Start = c.next
	interval := c.packetInterval()
	queuedPackets := (int(end-c.next) + mss - 1) / mss
	allowed := c.pacer.allowance(now, interval, min(c.room(), queuedPackets))
	for range min(allowed, limit) {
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

// Ack processes a cumulative ACK and its SACK blocks. It ignores an ACK or a block that covers unsent data.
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
		coversUnacked := Before(c.una, r.End) && Before(r.Start, r.End) && !Before(c.next, r.End)
		if coversUnacked {
			c.deliver(now, r, &d)
		}
	}
	if d.packets > 0 {
		// The order matters. detectLoss compares with the newest delivery, which measure records. adjustWindow needs to
		// know whether a recovery has ended or begun, and reads the previous lastAck.
		c.measure(now, d)
		c.undoIfSpurious(d.spurious)
		c.detectLoss(now)
		c.adjustWindow(now, d.packets)
		c.lastAck = now
		c.rack.probes = 0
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
	usualRTT time.Duration // the smoothed round-trip time when that packet was sent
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
		// An ACK does not say which transmission it answers. If it comes much sooner than any round trip, it cannot
		// answer the retransmission: an earlier copy has arrived, and rtt means nothing.
		tooEarly := p.resent && rtt < c.rtt.min*3/4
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

// measure records the round-trip time of a delivery, ends the round if it is over, and counts delayed packets.
func (c *Control) measure(now time.Duration, d delivery) {
	if d.serial > c.rack.serial {
		c.rack.serial, c.rack.rtt = d.serial, d.rtt
	}
	if d.serial > c.round.serial {
		c.endRound()
	}
	if d.serial == 0 || d.resent { // Karn's algorithm: a retransmitted packet gives no reliable sample
		return
	}
	c.rtt.add(now, min(d.rtt, longestRTT(d.usualRTT)))
	// A stall inflates the round-trip time, and with it the pauses that the pacer has already planned.
	c.pacer.next = min(c.pacer.next, now+c.rtt.smoothed+burstTime)
	if c.round.minRTT == 0 || d.rtt < c.round.minRTT {
		c.round.minRTT = d.rtt
	}
	c.delayed += d.packets
	if c.board.serial <= idlePackets { // so few packets are taken to build no queue: their delay is the line's jitter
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

// endRound begins the next round. If even the fastest packet of the last round was delayed, the line has a standing
// queue, and endRound fits the window to the line. Once is enough: a queue that stays belongs to other senders.
func (c *Control) endRound() {
	w := &c.window
	limit := c.rtt.base() + c.rtt.queueDelay()
	if c.beforeLoss() && c.grown && c.round.minRTT > limit {
		c.grown = false
		// On a full line the round trip is proportional to the window, so this share brings it back to limit. The fit
		// never takes more than CUBIC's reaction to a loss would.
		share := float64(limit) / float64(max(c.rtt.smoothed, c.round.minRTT))
		w.cwnd = max(w.cwnd*max(share, cubicBeta), c.fitted)
		c.fitted = w.cwnd
		w.plateau, w.reno = 0, 0 // CUBIC's curve starts anew, and does not aim at the larger window
	}
	c.round = round{serial: c.board.serial, lastPeak: c.round.peak, careful: max(c.round.careful-1, 0)}
}

// beforeLoss reports whether the connection has never lost a packet. A loss that was undone does not count.
func (c *Control) beforeLoss() bool { return math.IsInf(c.window.ssthresh, 1) }

// adjustWindow changes the window after packets were delivered. The window grows only while the sender uses it: more
// than half of it in slow start, and nearly all of it otherwise. The ACKs of a sender with little data do not show that
// the line could carry more.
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
