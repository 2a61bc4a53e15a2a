package splice

import (
	"errors"
	"io"
	"sync"
	"syscall"

	"github.com/ovnd/ovnd/internal/host/neterr"
)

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

// inProgress reports whether a write is between Begin and End.
func (w *Writes) inProgress() bool {
	if !w.mu.TryLock() {
		return true
	}
	w.mu.Unlock()
	return false
}

// Check returns the error of a read from c, or ECONNRESET in place of a false [io.EOF].
func (w *Writes) Check(c io.Closer, err error) error {
	if !errors.Is(err, io.EOF) {
		return err
	}
	if !w.mu.TryLock() {
		if !StatusOf(c).Ended { // a write to a connected socket may hold the lock for long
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

// isAbort reports whether a write has failed because the connection broke before the peer had ended
// its stream. A socket reports that only once. After an orderly end the error is EPIPE.
//
// A connection that times out has the error of its last ICMP message, such as EHOSTUNREACH, so any other error counts.
func isAbort(err error) bool {
	errno, ok := errors.AsType[syscall.Errno](err)
	return ok && errno != syscall.EAGAIN && errno != syscall.EINTR && !neterr.Is(err, syscall.EPIPE)
}
