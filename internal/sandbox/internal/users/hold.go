package users

import (
	"errors"
	"maps"
	"runtime"

	"golang.org/x/sys/unix"
)

// Before Linux 5.19 a signal ends a thread's wait for the server at any moment. The thread then continues, or repeats
// its call, and the kernel may drop an answer that it has accepted: see seccomp_unotify(2). So the server attaches to
// the thread with ptrace(2) before it does anything that must happen only once, or only during the call:
//
//	PTRACE_SEIZE       from now on a signal stops the thread before it leaves the kernel
//	ID_VALID           the thread is still in the call
//	                   the server creates the file, or writes to the thread's memory
//	PTRACE_INTERRUPT   the thread stops
//	PTRACE_SETREGSET   the call gets its result
//	PTRACE_DETACH      the thread continues, and gets the signal if there was one

var (
	errInterrupted = errors.New("a signal has interrupted the call")
	errUntraceable = errors.New("the thread cannot be traced")
)

const untraceableWarning = "WARNING: before Linux 5.19 ovnd cannot emulate file owners for a process that it cannot trace, such as one under strace (%v). " +
	"That process sees root as the owner of all files, and its new files belong to root. Use subordinate IDs: see \"ovnd doctor\"\n"

// A heldCall is the call of a thread that the server has attached to.
type heldCall struct {
	next   uint64 // the address of the instruction after the call
	result result
}

// isInterruptible reports whether signals can interrupt a call that the server has received.
func isInterruptible() bool { return ListenerFlags()&unix.SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV == 0 }

// workInterruptible is work for such kernels. It never waits for one thread to stop: a thread in vfork(2) stops
// only after the server has answered its child.
func (s *Server) workInterruptible() {
	runtime.LockOSThread() // a tracer is a thread
	for {
		maps.DeleteFunc(s.held, release)
		var timeout *unix.Timespec
		if len(s.held) > 0 {
			timeout = new(unix.NsecToTimespec(int64(stopInterval)))
		}
		switch s.poll(timeout) {
		case 0:
		case unix.POLLIN:
			s.serveOne()
		default:
			return
		}
	}
}

// checkWaiting returns errInterrupted if the thread has left the call. Arguments that were read from its memory may
// then be wrong.
func (c *call) checkWaiting() error {
	if !isInterruptible() {
		return nil
	}
	if _, err := ioctl(c.server.listener, unix.SECCOMP_IOCTL_NOTIF_ID_VALID, &c.ID); err != nil {
		return errInterrupted
	}
	return nil
}

// hold keeps the thread in its call until the answer. After that the kernel cannot execute the call any more.
func (c *call) hold() error {
	if !isInterruptible() || c.held {
		return nil
	}
	if err := unix.PtraceSeize(int(c.PID)); err != nil {
		if c.checkWaiting() != nil {
			return errInterrupted
		}
		c.server.warn(untraceableWarning, err)
		return errUntraceable
	}
	c.held = true
	return c.checkWaiting()
}

// release stops a held thread, gives it the result and detaches. It reports false if the thread has not stopped yet.
func release(thread uint32, c heldCall) bool {
	if unix.PtraceInterrupt(int(thread)) != nil {
		return true // it was killed
	}
	stop, err := stopOf(thread)
	if err != nil {
		return false
	}
	if r, err := registersOf(thread); err == nil && !c.result.interrupted {
		r.complete(c.next, c.result)
		_ = r.store(thread) // fails if the thread was killed
	}
	_ = stop.resume(unix.PTRACE_DETACH, thread) // the same
	return true
}
