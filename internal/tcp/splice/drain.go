package splice

import "time"

// A reset discards the data that a connection has queued, and counts only if it has the very sequence number that the
// peer expects. So after one end has failed, the other is reset once its peer has acknowledged the failed end's data.

const (
	// stallTime is how long that peer may leave the data unread, and how long it has for truncated bulk data. With
	// checkInterval, a reset takes less than two seconds, also behind two proxies.
	stallTime = 500 * time.Millisecond
	// drainTime is how long it may be silent while complete data is on its way, and how long it has to read a last answer.
	drainTime = 1500 * time.Millisecond
	// closedStallTime replaces both for a peer that has itself provoked the reset: see [endState.mayHaveClosed].
	closedStallTime = 5 * time.Second
	// A last answer has answerTime while only the line or this process delays it. Its sender may have waited for the
	// acknowledgment before its reset, and without a proxy the answer would then have arrived. A byte counts up to three
	// times towards answerBytes: before its write, after it, and until it is acknowledged.
	answerBytes = 3 * 64 << 10
	answerTime  = 10 * time.Second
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
	firstMoved, moved      int64 // the pair's, at the failure and at the last step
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
	d := &drain{pair: p, failed: s, last: time.Now(), pause: firstDrainPause, firstMoved: p.moved.Load()}
	p.timer = time.AfterFunc(d.pause, d.step)
}

// resetIfDrained resets the pair unless the end opposite a failed one can still get data. It returns the status of both ends.
func (p *Pair) resetIfDrained(failed Side) (from, to Status) {
	state := p.states()[failed.Other()] // before the status, which then includes the last write
	from, to = StatusOf(p.end(failed)), StatusOf(p.end(failed.Other()))
	if state.hasAllData(to) || state.failed || to.Failed || to.Closed || from.Closed {
		p.Reset()
	}
	return from, to
}

// isOverdue reports whether the other end has had enough time for the failed end's data. Data that has ended with
// a FIN is complete, so only a stall limits its time.
func (d *drain) isOverdue(from, to Status) bool {
	end := d.pair.states()[d.failed]
	waitsForCopy := (from.Ended || end.truncated) && to.Unacked == 0 && !d.pair.Writes[d.failed.Other()].inProgress()
	switch isAnswer := d.moved-d.firstMoved+int64(to.Unacked) <= answerBytes; {
	case isAnswer && (to.InFlight || waitsForCopy) && d.waited < answerTime:
		return false
	case end.truncated && !isAnswer:
		return d.waited >= stallTime
	case end.truncated && d.waited >= drainTime:
		return true
	case end.mayHaveClosed(from):
		return d.stalled >= closedStallTime
	case to.InFlight:
		return d.stalled >= drainTime
	}
	return d.stalled >= stallTime
}

// step resets the pair if the drain is over, and otherwise schedules the next step.
func (d *drain) step() {
	p := d.pair
	from, to := p.resetIfDrained(d.failed)
	took := min(time.Since(d.last), checkInterval)
	d.last, d.waited, d.stalled = time.Now(), d.waited+took, d.stalled+took
	if moved := p.moved.Load(); moved != d.moved || to.Unacked != d.unacked {
		d.moved, d.unacked, d.stalled = moved, to.Unacked, 0
	}
	if d.isOverdue(from, to) {
		p.Reset()
	}
	d.pause = min(2*d.pause, lastDrainPause)
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.Closed() {
		p.timer.Reset(d.pause)
	}
}
