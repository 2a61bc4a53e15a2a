package splice

import (
	"errors"
	"io"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/ovnd/ovnd/internal/host/neterr"
)

// drainTime is how long the remaining end has to read the data that the failed end had sent.
const drainTime = 2 * time.Second

// A WriteError means that the destination of a direction has failed.
type WriteError struct{ Err error }

func (e WriteError) Error() string { return "write: " + e.Err.Error() }

// A Pair is two joined connections. It ends them by the package's rules, no matter which code copies their bytes. All
// methods are safe for concurrent use.
type Pair struct {
	// A and B are the ends, for [CloseWrite] and [Reset]. Their owner has made them abortive.
	A, B io.Closer
	// Count gets the number of bytes of each write to either end. It may be nil.
	Count func(n int)

	finished  atomic.Int32 // directions
	truncated atomic.Bool  // a write has consumed an end's error, so reads from that end see a false EOF
	draining  atomic.Bool  // a timer will reset the pair
	closed    atomic.Bool

	// WritesA and WritesB watch the writes to an end that is a socket.
	WritesA, WritesB Writes
}

// Writes tells a graceful end of a socket's data from a reset. The kernel reports a reset to only one system call. If that
// call is a write, a concurrent read sees an EOF before the writer can report the error.
type Writes struct {
	mu      sync.Mutex // held during a write
	aborted bool
}

// Begin precedes a write. The caller must call End.
func (w *Writes) Begin() { w.mu.Lock() }

// End follows a write.
func (w *Writes) End(err error) {
	w.aborted = w.aborted || err != nil && isAbort(err) //lockcheck:ignore Begin has locked the mutex
	w.mu.Unlock()
}

// Check returns the error of a read from c, or ECONNRESET in place of a false [io.EOF].
func (w *Writes) Check(c io.Closer, err error) error {
	if !errors.Is(err, io.EOF) {
		return err
	}
	if !w.mu.TryLock() {
		if !isDisconnected(c) { // a write to a connected socket may hold the lock for long
			return err
		}
		w.mu.Lock()
	}
	defer w.mu.Unlock()
	if w.aborted { //lockcheck:ignore both branches lock the mutex
		return syscall.ECONNRESET
	}
	return err
}

// Run copies both directions, and returns when both ends are closed. toA and toB each copy one direction until it ends,
// and return an error for [Pair.Finish].
func (p *Pair) Run(toA, toB func() error) {
	var other sync.WaitGroup
	other.Go(func() { p.Finish(p.A, toA()) })
	p.Finish(p.B, toB())
	other.Wait()
}

// Copied counts n bytes that an end has accepted.
func (p *Pair) Copied(n int) {
	if p.Count != nil {
		p.Count(n)
	}
}

// Finish ends the direction that writes to dst. why is [io.EOF] after the last byte of its source, a
// [WriteError], or the source's failure. Finish reports whether this was the second direction; then
// both ends are closed.
func (p *Pair) Finish(dst io.Closer, why error) (last bool) {
	write, writeFailed := errors.AsType[WriteError](why)
	switch {
	case writeFailed:
		if isAbort(write.Err) {
			p.truncated.Store(true)
		}
		p.Drain()
	case !errors.Is(why, io.EOF), p.truncated.Load():
		p.Reset()
	case p.finished.Load() == 0:
		CloseWrite(dst)
	default: // the second direction
		complete(dst)
	}
	if p.finished.Add(1) < 2 {
		return false
	}
	if p.truncated.Load() {
		p.Reset()
	} else if !p.closed.Swap(true) {
		_, _ = p.A.Close(), p.B.Close()
	}
	return true
}

// isAbort reports whether a write has failed because the connection broke before the peer had ended
// its stream. A socket reports that only once. After an orderly end the error is EPIPE.
func isAbort(err error) bool {
	return neterr.Is(err, syscall.ECONNRESET) || neterr.Is(err, syscall.ETIMEDOUT)
}

// Drain resets the pair unless it ends within drainTime. Call it when an end has failed and a
// direction may still wait for the other end to read. It does not block.
func (p *Pair) Drain() {
	if !p.closed.Load() && !p.draining.Swap(true) {
		time.AfterFunc(drainTime, p.Reset)
	}
}

// Reset resets both ends unless they are closed, which ends both directions.
func (p *Pair) Reset() {
	if !p.closed.Swap(true) {
		Reset(p.A)
		Reset(p.B)
	}
}

// Closed reports whether the ends were closed or reset.
func (p *Pair) Closed() bool { return p.closed.Load() }
