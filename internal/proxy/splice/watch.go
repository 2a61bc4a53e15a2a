package splice

import (
	"io"
	"time"

	"github.com/ovnd/ovnd/internal/wait/wakeup"
)

/* How a pair notices a reset that no call reports

A direction learns of its source's reset from a read. But it does not read while its destination is full, or after the
source's FIN. So while a pair has a direction in either state, it checks both ends on a timer. Idle connections and
those with small messages need no checks. */

const (
	checkInterval = 250 * time.Millisecond
	// watchBytes is less than any send buffer: after a check has found an end's buffer empty, writes of so many bytes do not wait.
	watchBytes = 4 << 10

	// Until that long after its FIN, the reset of an end is meant: see [endState.mayHaveForgotten]. Linux forgets a closed
	// connection after tcp_fin_timeout, which people lower to 10 s. Once the data has been passed on, only the
	// keepalives of a stack can provoke a reset that does harm, and those begin after a minute.
	forgetWithData    = 5 * time.Second
	forgetWithoutData = 50 * time.Second
)

// advance records that n bytes go to an end, which may make it full.
func (p *Pair) advance(n int) {
	if n > 0 && p.moved.Add(int64(n))-p.checked.Load() >= watchBytes {
		p.watch()
	}
}

// watch makes sure that a check is due.
func (p *Pair) watch() {
	if p.watching.Load() || p.watching.Swap(true) {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.drained == nil && !p.Closed() {
		p.timer = wakeup.AlignedAfterFunc(checkInterval, p.check)
	}
}

// check looks for a failed end, and repeats itself while a direction may not be reading.
func (p *Pair) check() {
	p.checked.Store(p.moved.Load())
	p.watching.Store(false) // first, so that a direction that stops after its end was checked calls for another check
	status := [2]Status{StatusOf(p.A), StatusOf(p.B)}
	for _, s := range [...]Side{SideA, SideB} {
		end := p.update(s, func(e *endState) {
			if status[s].HasFIN {
				e.sawFIN()
			}
		})[s]
		switch {
		case status[s].Closed:
			p.Reset()
		case status[s].Failed, status[s].Ended && !end.shut: // no connection ends in good order without our FIN
			p.found(s, status[s.Other()])
		case status[s].Unacked > 0, end.shut, p.Writes[s].inProgress():
			p.watch()
		}
	}
}

// found handles an end whose failure a check has found. other is the status of the other end.
func (p *Pair) found(s Side, other Status) {
	ends := p.states()
	isDelivered := ends[s.Other()].finished && other.Unacked == 0
	switch {
	case ends[s].finAt.IsZero():
		err := p.takeError(s)
		p.fail(s, func(e *endState) { e.truncated = e.truncated || isAbort(err) })
	case !ends[s].mayHaveForgotten(isDelivered):
		p.fail(s, func(*endState) {})
	case ends[s.Other()].finished:
		p.close(func(c io.Closer) { _ = c.Close() }) // a further byte from the other end gets a reset
	default:
		p.update(s, func(e *endState) { e.forgotten = true })
		p.watch()
	}
}

// mayHaveForgotten reports whether the failure of an end that has sent its FIN may just mean that its kernel has
// forgotten the closed connection, and has answered a keepalive or a window update of this process. Without a proxy
// there would be no reset, so the other end gets none: it could lose data that it has not read yet.
func (e *endState) mayHaveForgotten(isDelivered bool) bool {
	limit := forgetWithData
	if isDelivered {
		limit = forgetWithoutData
	}
	return !e.truncated && (e.forgotten || time.Since(e.finAt) > limit)
}

// takeError returns the error of a failed socket. Like a write, that hides the error from the next read.
func (p *Pair) takeError(s Side) error {
	p.Writes[s].Begin()
	err := pendingError(p.end(s))
	p.Writes[s].End(err)
	return err
}
