package splice

import (
	"errors"
	"io"
	"sync"
	"sync/atomic"
	"time"
)

// A WriteError means that the destination of a direction has failed.
type WriteError struct{ Err error }

func (e WriteError) Error() string { return "write: " + e.Err.Error() }

// A Side is one of the two ends of a [Pair].
type Side int

// The sides of Pair.A and Pair.B.
const (
	SideA Side = iota
	SideB
)

// Other returns the opposite side.
func (s Side) Other() Side { return 1 - s }

// A Pair is two joined connections. It ends them by the package's rules, no matter which code copies their bytes. All
// methods are safe for concurrent use.
type Pair struct {
	// A and B are the ends, for [CloseWrite], [Reset] and [StatusOf]. Their owner has made them abortive.
	A, B io.Closer
	// Count gets the number of bytes of each write to either end. It may be nil.
	Count func(n int)
	// Writes watch the writes to an end that is a socket, by side.
	Writes [2]Writes

	closed   atomic.Bool
	moved    atomic.Int64 // grows with each write
	checked  atomic.Int64 // moved, at the last check
	watching atomic.Bool  // a check is due

	// Closing an end waits for calls that take the mutex, so nobody uses an end while holding it.
	mu      sync.Mutex
	ends    [2]endState
	timer   *time.Timer   // of the next check, or of the drain's next step
	drained chan struct{} // closed with the ends; nil unless an end has failed
}

// An endState is the state of one end of a pair.
type endState struct {
	shut     bool // the direction that writes to it is ending
	finished bool // that direction has ended

	finAt     time.Time // when the pair saw its FIN; zero before that
	failed    bool
	truncated bool // it has failed before its FIN, so an EOF from it is false
	refuses   bool // a write to it has failed
	forgotten bool // see [endState.mayHaveForgotten]
}

func (e *endState) sawFIN() {
	if e.finAt.IsZero() {
		e.finAt = time.Now()
	}
}

func (p *Pair) end(s Side) io.Closer {
	if s == SideA {
		return p.A
	}
	return p.B
}

// update changes the state of an end, and returns a copy of both states.
func (p *Pair) update(s Side, change func(*endState)) [2]endState {
	p.mu.Lock()
	defer p.mu.Unlock()
	change(&p.ends[s])
	return p.ends
}

func (p *Pair) states() [2]endState {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.ends
}

// Run copies both directions, and returns when both ends are closed. toA and toB each copy one direction until it ends,
// and return an error for [Pair.Finish].
func (p *Pair) Run(toA, toB func() error) {
	var other sync.WaitGroup
	other.Go(func() { p.Finish(SideA, toA()) })
	p.Finish(SideB, toB())
	other.Wait()
	p.Wait()
}

// Copied counts n bytes that an end has accepted. Whoever copies has to call it, or a reset may go unnoticed.
func (p *Pair) Copied(n int) {
	p.advance(n)
	if p.Count != nil {
		p.Count(n)
	}
}

// Finish ends the direction that writes to dst. why is [io.EOF] after the last byte of its source, a
// [WriteError], or the source's failure. Finish does not block. It reports whether this was the second direction;
// then both ends are closed when [Pair.Wait] returns.
func (p *Pair) Finish(dst Side, why error) (last bool) {
	src := dst.Other()
	ends := p.update(dst, func(e *endState) { e.shut = true })
	switch write, writeFailed := errors.AsType[WriteError](why); {
	case writeFailed:
		p.fail(dst, func(e *endState) { e.refuses, e.truncated = true, e.truncated || isAbort(write.Err) })
	case !errors.Is(why, io.EOF), ends[src].truncated:
		p.Fail(src)
	case ends[src].finished && !ends[src].failed:
		complete(p.end(dst))
	default:
		p.update(src, (*endState).sawFIN)
		CloseWrite(p.end(dst))
	}
	ends = p.update(dst, func(e *endState) { e.finished = true })
	from, to := ends[src], ends[dst]
	switch {
	case from.finished && !from.truncated && !from.refuses && !to.truncated && !to.refuses:
		p.close(func(c io.Closer) { _ = c.Close() })
	case from.failed:
		p.resetIfDrained(src)
	case to.failed:
		p.resetIfDrained(dst)
	default:
		p.watch()
	}
	return from.finished
}

// Fail reports that a read from an end has failed, while its direction still has data to write. It does not block.
func (p *Pair) Fail(s Side) { p.fail(s, func(e *endState) { e.truncated = true }) }

// Wait waits until the data of a failed end has been passed on, and both ends are closed. If no end has failed, it returns at once.
func (p *Pair) Wait() {
	p.mu.Lock()
	drained := p.drained
	p.mu.Unlock()
	if drained != nil {
		<-drained
	}
}

// Reset resets both ends unless they are closed, which ends both directions. It discards their queued data.
func (p *Pair) Reset() { p.close(Reset) }

func (p *Pair) close(how func(io.Closer)) {
	if p.closed.Swap(true) {
		return
	}
	how(p.A)
	how(p.B)
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.timer != nil {
		p.timer.Stop()
	}
	if p.drained != nil {
		close(p.drained)
	}
}

// Closed reports whether the ends were closed or reset.
func (p *Pair) Closed() bool { return p.closed.Load() }
