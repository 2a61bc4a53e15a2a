package congestion

import (
	"slices"
	"time"
)

const (
	// maxProbes limits the tail loss probes without an answer. Then only [Control.Timeout] resends.
	maxProbes     = 2
	minProbeDelay = 10 * time.Millisecond
	// delayedAck is how long a peer may wait before it acknowledges a single packet.
	delayedAck = 200 * time.Millisecond
)

// rack is the state of RFC 8985.
type rack struct {
	serial   uint64        // of the newest delivered transmission
	rtt      time.Duration // of that transmission
	widened  int           // how often the reordering window was too small
	deadline time.Duration // when the next overtaken packet is lost; 0 if there is none
	lastSend time.Duration // of new data or a probe
	probes   int           // since the last delivery
	probeDue bool
}

type recoveryState uint8

const (
	open recoveryState = iota
	fastRecovery
	timedOut
)

// A recovery lasts from a loss until all that was sent before is acknowledged.
type recovery struct {
	state    recoveryState
	end      uint32
	suspects int   // packets that were declared lost, and have not turned out to be late
	before   cubic // for the undo
	urgent   bool  // the first retransmission does not wait for the window
}

// reorderWindow is how late a packet may be before it counts as lost.
func (c *Control) reorderWindow() time.Duration {
	return min(c.rtt.min/4*time.Duration(1+c.rack.widened), c.rtt.smoothed)
}

// detectLoss declares packets lost that a later one has overtaken by more than the reordering window.
// Each has at least the round-trip time from when it was sent: the later one may have taken a new, faster path.
func (c *Control) detectLoss(now time.Duration) {
	c.rack.deadline = 0
	late := c.reorderWindow()
	found := false
	packets := c.board.packets()
	for i := range packets {
		p := &packets[i]
		if p.serial >= c.rack.serial && !p.resent {
			break // all others were sent even later
		}
		if p.state != inFlight || p.serial >= c.rack.serial {
			continue
		}
		if due := p.sentAt + max(c.rack.rtt, p.rtt) + late; due <= now {
			c.declareLost(p)
			found = true
		} else if c.rack.deadline == 0 || due < c.rack.deadline {
			c.rack.deadline = due
		}
	}
	if found && c.recovery.state == fastRecovery {
		// Lost packets no longer count as in flight. After a large loss the reduced window would have room for all
		// their retransmissions, and that burst would overflow the same queue again. So the window falls to just
		// above the packets in flight, and ACKs raise it to ssthresh, much as in PRR (RFC 6937).
		c.window.cwnd = min(c.window.ssthresh, float64(c.board.count[inFlight]+minWindow))
	}
}

// declareLost marks p for retransmission, and begins a recovery if there is none.
func (c *Control) declareLost(p *packet) {
	if c.recovery.state == open {
		c.recovery = recovery{state: fastRecovery, end: c.next, before: c.window, urgent: true}
		c.window.reduce(c.backoff())
	}
	c.board.set(p, lost)
	p.suspect = true
	c.recovery.suspects++
}

// backoff returns the share of the window that stays after a loss: enough to keep the line busy while
// the queue drains, as in H-TCP. Without a queue the line has a short buffer, or loses packets at
// random. Slow start has overshot by more than the queue shows.
func (c *Control) backoff() float64 {
	if c.window.cwnd < c.window.ssthresh {
		return cubicBeta
	}
	return min(max(float64(c.rtt.base())/float64(c.rtt.smoothed), cubicBeta), shortQueueBeta)
}

// undoIfSpurious restores the window if the packets of this recovery were only late. After a timeout
// one late packet is enough, as in F-RTO (RFC 5682).
func (c *Control) undoIfSpurious(late int) {
	r := &c.recovery
	r.suspects -= late
	undecided := r.state == fastRecovery && r.suspects > 0
	if late == 0 || r.state == open || undecided {
		return
	}
	if r.state == fastRecovery {
		c.rack.widened++
	}
	c.window = r.before
	c.board.setAll(lost, inFlight)
	c.recovery = recovery{}
}

// nextResend returns the packet to retransmit now, or nil.
func (c *Control) nextResend() *packet {
	packets := c.board.packets()
	maySend := c.room() > 0 || c.recovery.urgent || c.rack.probeDue
	if c.board.count[lost] > 0 && maySend {
		c.recovery.urgent, c.rack.probeDue = false, false
		return &packets[slices.IndexFunc(packets, func(p packet) bool { return p.state == lost })]
	}
	if !c.rack.probeDue {
		return nil
	}
	c.rack.probeDue = false
	for i := len(packets) - 1; i >= 0; i-- {
		if packets[i].state == inFlight {
			return &packets[i]
		}
	}
	return nil
}

// lossDeadline returns when a packet is overdue. ok is false if none can be.
func (c *Control) lossDeadline() (at time.Duration, ok bool) {
	switch {
	case c.una == c.next:
		return 0, false
	case c.rack.deadline != 0:
		return c.rack.deadline, true
	case c.rack.probes >= maxProbes:
		return 0, false
	}
	delay := max(2*c.rtt.smoothed, minProbeDelay) << c.rack.probes
	if len(c.board.packets()) == 1 && c.recovery.state == open {
		delay += delayedAck
	}
	return max(c.lastAck, c.rack.lastSend) + delay, true
}

// Expire declares overdue packets lost, or asks for a tail loss probe. It does nothing before the deadline.
func (c *Control) Expire(now time.Duration) {
	if at, ok := c.lossDeadline(); !ok || now < at {
		return
	}
	if c.rack.deadline != 0 {
		c.detectLoss(now)
		return
	}
	c.rack.probes++
	c.rack.probeDue, c.rack.lastSend = true, now
}

// Timeout reports that the retransmission timer has expired. If the peer has acknowledged nothing
// for two round trips, all packets in flight are lost and slow start begins again.
func (c *Control) Timeout(now time.Duration) {
	packets := c.board.packets()
	if len(packets) == 0 || now-c.lastAck < 2*c.rtt.smoothed {
		return
	}
	if packets[0].state == delivered { // the peer has discarded data that it had SACKed
		c.board.setAll(delivered, inFlight)
	}
	for i := range packets {
		if packets[i].state == inFlight {
			c.declareLost(&packets[i])
		}
	}
	c.recovery.state, c.recovery.end = timedOut, c.next
	c.window.cwnd = 1
	c.rack.deadline, c.rack.probes = 0, maxProbes
}
