package splice

import "time"

// A reset discards the data that a connection has queued, and counts only if it has the very sequence number that the
// peer expects. So after one end has failed, the other is reset once its peer has acknowledged the failed end's data.

const (
	// stallTime is how long that peer may leave the data unread. drainTime is how long it may be silent while data is on
	// its way, and how long it has for truncated data. With checkInterval, a reset takes less than two seconds, also to
	// a stalled reader behind two proxies.
	stallTime = 500 * time.Millisecond
	drainTime = 1500 * time.Millisecond
	// closedStallTime replaces both for a peer that has itself provoked the reset: see [endState.mayHaveClosed].
	closedStallTime = 5 * time.Second
	// No event reports an acknowledgment, so a drain polls, with exponential backoff.
	firstDrainPause = 500 * time.Microsecond
	lastDrainPause  = 32 * time.Millisecond
)

// A drain passes on the last data of a failed end. A step counts at most as checkInterval: while this process is
// suspended, the peer has no chance to make progress.
type drain struct {
	pair   *Pair
	failed Side

	last                   time.Time // of the last step
	pause, waited, stalled time.Duration
	moved                  int64 // the pair's, at the last step
	unacked                int   // the other end's, likewise
}

// fail marks an end as failed, describes the failure with change, and begins the drain.
func (p *Pair) fail(s Side, change func(*endState)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.ends[s].failed = true
	change(&p.ends[s])
	if p.drained != nil || p.Closed() {
		return
	}
	if p.timer != nil {
		p.timer.Stop()
	}
	p.drained = make(chan struct{})
	d := &drain{pair: p, failed: s, last: time.Now(), pause: firstDrainPause}
	p.timer = time.AfterFunc(d.pause, d.step)
}

// resetIfDrained resets the pair unless the end opposite a failed one can still get data. It returns that end's status.
func (p *Pair) resetIfDrained(failed Side) Status {
	state := p.states()[failed.Other()] // before the status, which then includes the last write
	status := StatusOf(p.end(failed.Other()))
	isDelivered := state.finished && status.Unacked == 0
	if isDelivered || state.failed || status.Failed || status.Closed || StatusOf(p.end(failed)).Closed {
		p.Reset()
	}
	return status
}

// step resets the pair if the drain is over, and otherwise schedules the next step.
func (d *drain) step() {
	p := d.pair
	status, took := p.resetIfDrained(d.failed), min(time.Since(d.last), checkInterval)
	d.last, d.waited, d.stalled = time.Now(), d.waited+took, d.stalled+took
	if moved := p.moved.Load(); moved != d.moved || status.Unacked != d.unacked {
		d.moved, d.unacked, d.stalled = moved, status.Unacked, 0
	}
	end, limit := p.states()[d.failed], stallTime
	if end.mayHaveClosed(StatusOf(p.end(d.failed))) {
		limit = closedStallTime
	} else if status.InFlight {
		limit = drainTime
	}
	// Data that has ended with a FIN is complete, and worth any time that it takes to arrive.
	if d.stalled >= limit || d.waited >= drainTime && end.truncated {
		p.Reset()
	}
	d.pause = min(2*d.pause, lastDrainPause)
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.Closed() {
		p.timer.Reset(d.pause)
	}
}
