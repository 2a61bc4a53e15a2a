package splice

import (
	"io"
	"syscall"
	"time"

	"github.com/ovnd/ovnd/internal/host/neterr"
	"github.com/ovnd/ovnd/internal/wakeup"
)

/* How a pair notices a reset that no call reports

A direction learns of its source's reset from a read. But it does not read while its destination is full, or after the
source's FIN. So while a pair has a direction in either state, it checks both ends on a timer. Idle connections and
those with small messages need no checks, and nor do those that have been half-closed for long. */

const (
	checkInterval = 250 * time.Millisecond
	// idleCheckInterval replaces it some seconds after a FIN, because clients keep thousands of such connections in pools.
	idleCheckInterval = 3 * checkInterval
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
func (p *Pair) watch() { p.watchEvery(checkInterval) }

func (p *Pair) watchEvery(interval time.Duration) {
	if p.watching.Load() || p.watching.Swap(true) {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.drained == nil && !p.Closed() {
		p.timer = wakeup.AlignedAfterFunc(interval, p.check)
	}
}

// check looks for a failed end, and repeats itself while a direction may not be reading.
func (p *Pair) check() {
	p.checked.Store(p.moved.Load())
	p.watching.Store(false) // first, so that a direction that stops after its end was checked calls for another check
	status := [2]Status{StatusOf(p.A), StatusOf(p.B)}
	var isBusy, isHalfClosed bool
	for _, s := range [...]Side{SideA, SideB} {
		ends := p.update(s, func(e *endState) {
			if status[s].HasFIN {
				e.sawFIN()
			}
		})
		switch sinceFIN := time.Since(ends[s.Other()].finAt); {
		case status[s].Closed:
			p.Reset()
		case status[s].Failed, status[s].Ended && !ends[s].shut: // no connection ends in good order without our FIN
			p.found(s, status[s])
		case status[s].Unacked > 0, p.Writes[s].inProgress(), ends[s].shut && sinceFIN < forgetWithData:
			isBusy = true
		case ends[s].shut && sinceFIN < forgetWithoutData:
			isHalfClosed = true
		}
	}
	if isBusy {
		p.watch()
	} else if isHalfClosed {
		p.watchEvery(idleCheckInterval)
	}
}

// found handles an end whose failure a check has found.
func (p *Pair) found(s Side, status Status) {
	end := p.states()[s]
	if end.finAt.IsZero() {
		if err := p.takeError(s); !neterr.Is(err, syscall.EPIPE) {
			p.fail(s, func(e *endState) { e.truncated = e.truncated || isAbort(err) })
			return
		}
		end = p.update(s, (*endState).sawFIN)[s]
	}
	switch isDelivered := p.isDelivered(s); {
	case !end.mayHaveForgotten(isDelivered) && (isDelivered || !end.mayHaveClosed(status)):
		p.fail(s, func(*endState) {})
	case isDelivered:
		p.close(func(c io.Closer) { _ = c.Close() }) // a further byte from the other end gets a reset
	default: // the checks go on for the other end, which has yet to take the data
		p.update(s, func(e *endState) { e.forgotten = true })
	}
}

// isDelivered reports whether the direction from an end has ended, and the other peer has acknowledged all of it.
func (p *Pair) isDelivered(from Side) bool {
	state := p.states()[from.Other()] // before the status, which then includes the last write
	return state.hasAllData(StatusOf(p.end(from.Other())))
}

// hasAllData reports whether the direction to an end has ended, and that end's peer has acknowledged all of it.
func (e *endState) hasAllData(s Status) bool { return e.finished && s.Unacked == 0 }

// HasLastData reports whether the pair still has to deliver the complete data of an end, which has at most left a small
// message unanswered. Such a pair is worth keeping although that end's peer has gone.
func (p *Pair) HasLastData(from Side) bool {
	status, end := StatusOf(p.end(from)), p.states()[from]
	return status.HasFIN && end.mayHaveClosed(status) && !p.isDelivered(from)
}

// mayHaveClosed reports whether the failure of an end after its FIN may just be the answer of a closed socket to a small
// message, such as a heartbeat. That peer has ended its stream in good order, and this process has acknowledged all of it.
func (e *endState) mayHaveClosed(s Status) bool {
	return !e.truncated && s.Unacked > 0 && s.Unacked < watchBytes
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
