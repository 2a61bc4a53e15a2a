package netstack

import (
	"os"
	"sync"
	"syscall"
	"time"

	"github.com/ovnd/ovnd/dataplane/sched"
	"github.com/ovnd/ovnd/internal/proc/budget"
)

// A lazyFile is a non-blocking descriptor that joins Go's poller only when a caller has
// to wait for it. Joining and leaving take three system calls and wake the poller's
// thread, and a short connection to a server of this machine may never wait.
//
// It implements [syscall.RawConn] for the descriptor. All methods are safe for concurrent
// use.
type lazyFile struct {
	mu     sync.Mutex
	fd     int             // changes in leavePoller
	user   *loopConn       // close wakes it; may be nil
	file   *os.File        // owns fd; nil until it is in the poller
	raw    syscall.RawConn // of file
	users  int             // calls that use fd without file
	closed bool            // the last of the users closes fd
}

// descriptor returns the current number. Only a caller that has not yet shared f may use it; others call Control.
func (f *lazyFile) descriptor() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.fd
}

// Control implements [syscall.RawConn].
func (f *lazyFile) Control(do func(fd uintptr)) error {
	f.mu.Lock()
	if f.closed {
		f.mu.Unlock()
		return os.ErrClosed
	}
	f.users++
	fd := f.fd
	f.mu.Unlock()

	do(uintptr(fd)) // without the lock, because it may call other methods

	f.mu.Lock()
	f.users--
	last, file := f.closed && f.users == 0, f.file
	f.mu.Unlock()
	switch {
	case last && file != nil:
		// Close waits until Read and Write have returned, and this call may be running inside one of them.
		go file.Close()
	case last:
		_ = rawClose(fd)
	}
	return nil
}

// Read implements [syscall.RawConn].
func (f *lazyFile) Read(try func(fd uintptr) (done bool)) error {
	raw, err := f.tryFirst(try)
	if raw == nil {
		return err
	}
	return raw.Read(try)
}

// Write implements [syscall.RawConn].
func (f *lazyFile) Write(try func(fd uintptr) (done bool)) error {
	raw, err := f.tryFirst(try)
	if raw == nil {
		return err
	}
	return raw.Write(try)
}

// tryFirst calls try once if the descriptor is not in the poller. It returns the
// connection on which to wait, or nil if try is done or the descriptor closed.
func (f *lazyFile) tryFirst(try func(fd uintptr) bool) (syscall.RawConn, error) {
	f.mu.Lock()
	polled := f.file != nil
	f.mu.Unlock()
	if !polled {
		var done bool
		if err := f.Control(func(fd uintptr) { done = try(fd) }); done || err != nil {
			return nil, err
		}
	}
	_, raw, err := f.polled()
	return raw, err
}

// polled adds the descriptor to the poller unless it is there.
func (f *lazyFile) polled() (*os.File, syscall.RawConn, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.closed {
		return nil, nil, os.ErrClosed
	}
	if f.file == nil {
		f.file = os.NewFile(uintptr(f.fd), "tcp")
		f.raw, _ = f.file.SyscallConn() // fails only for a nil file
	}
	return f.file, f.raw, nil
}

// leavePoller takes the descriptor out of Go's poller, where each event would wake a thread in vain. Only closing the file
// does that, so a duplicate replaces the descriptor. leavePoller returns false if the descriptor is closed or in use, or
// if none is free. No call may be waiting.
func (f *lazyFile) leavePoller() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.closed || f.users > 0 {
		return false
	}
	if f.file == nil {
		return true
	}
	fd, err := duplicate(f.file)
	if err != nil {
		return false
	}
	_ = f.file.Close() // the duplicate keeps the connection open
	f.fd, f.file, f.raw = fd, nil, nil
	return true
}

// duplicate returns a descriptor outside Go's poller that is to replace c's. It refuses one in the budget's reserve:
// the next client would get c's number, and be admitted although the reserve is in use.
func duplicate(c syscall.Conn) (int, error) {
	fd, err := sched.Dup(c)
	if err == nil && fd >= budget.Published.Limit() {
		_ = rawClose(fd) // c keeps the connection open
		return -1, budget.ErrDescriptors
	}
	return fd, err
}

// notifyClose makes close wake c. A loop's poller has no event for that.
func (f *lazyFile) notifyClose(c *loopConn) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.user = c
}

// setDeadline calls one of the deadline methods of [os.File].
func (f *lazyFile) setDeadline(set func(*os.File, time.Time) error, t time.Time) error {
	file, _, err := f.polled()
	if err != nil {
		return err
	}
	return set(file, t)
}

// close closes the descriptor, which ends all waiting calls.
func (f *lazyFile) close() error {
	f.mu.Lock()
	closed, inUse, user := f.closed, f.users > 0, f.user
	file, fd := f.file, f.fd
	f.closed = true
	f.mu.Unlock()
	if user != nil {
		user.wake()
	}
	switch {
	case closed:
		return os.ErrClosed
	case inUse:
		return nil
	case file != nil:
		return file.Close()
	}
	return os.NewSyscallError("close", rawClose(fd))
}
