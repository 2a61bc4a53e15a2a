package users

import (
	"debug/elf"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"runtime"
	"time"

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

// stopInterval is the time between two checks whether a held thread has stopped. The shim's reaper takes the
// notifications of wait(2).
const stopInterval = 10 * time.Microsecond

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
		if s := c.server; s.cfg.Warnings != nil {
			s.warnOnce.Do(func() { fmt.Fprintf(s.cfg.Warnings, untraceableWarning, err) })
		}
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
	var info unix.Siginfo
	if ptrace(unix.PTRACE_GETSIGINFO, thread, 0, &info) != nil {
		return false
	}
	if !c.result.interrupted {
		_ = c.complete(thread) // fails if the thread was killed
	}
	if info.Code>>8 == unix.PTRACE_EVENT_STOP { // no signal is being delivered
		info.Signo = 0
	}
	_, _, _ = unix.Syscall6(unix.SYS_PTRACE, unix.PTRACE_DETACH, uintptr(thread), 0, uintptr(info.Signo), 0, 0) // the same
	return true
}

// complete changes a thread's registers from those of an interrupted call to those of a finished one.
func (c heldCall) complete(thread uint32) error {
	registers := make([]byte, 512)
	used := unix.Iovec{Base: &registers[0], Len: uint64(len(registers))}
	if err := ptrace(unix.PTRACE_GETREGSET, thread, uintptr(elf.NT_PRSTATUS), &used); err != nil {
		return err
	}
	// The size of a register, and the indexes of the result and of the program counter.
	var size, returned, counter int
	switch used.Len {
	case 27 * 8: // amd64
		size, returned, counter = 8, 10, 16
	case 17 * 4: // i386
		size, returned, counter = 4, 6, 12
	case 34 * 8: // arm64
		size, returned, counter = 8, 0, 32
	default: // ARM
		size, returned, counter = 4, 0, 15
	}
	set := func(index int, v uint64) {
		copy(registers[index*size:], binary.LittleEndian.AppendUint64(nil, v)[:size])
	}
	set(returned, uint64(c.result.value-int64(c.result.errno)))
	set(counter, c.next)
	return ptrace(unix.PTRACE_SETREGSET, thread, uintptr(elf.NT_PRSTATUS), &used)
}
