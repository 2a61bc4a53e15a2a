// Package sched is for goroutines that make many short blocking system calls, as
// those that forward packets do. It keeps Go's scheduler from
// disturbing them, and asks the kernel to run them soon.
//
// Go's monitor thread (sysmon) looks after blocked goroutines. As long as it finds
// work it wakes every 20 µs, which costs a tenth of the process's time. Two
// measures keep it asleep:
//
//   - If no P is idle, sysmon takes the P away from a system call after 20 µs. So
//     there is one more P for each such goroutine ([Reserve]).
//   - sysmon interrupts a goroutine that has not been through the scheduler for
//     10 ms, and from then on takes its P in every system call. So the goroutine
//     passes through the scheduler before that ([Pace]). This is cheap as long as
//     the goroutine is not locked to its thread; it stays on that thread in effect,
//     since a blocking call keeps it.
//
// From Linux 6.12 on a thread may ask for short time slices, without privileges. It
// then runs sooner after it wakes: on two cores with 30 busy processes, 90 % of
// wake-ups took 1.1 ms or less, instead of 1.8 ms.
package sched

import (
	"runtime"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// A Pace records when its goroutine last passed through Go's scheduler. The zero value
// is ready to use.
type Pace struct {
	last   time.Time
	thread int // that has short time slices
}

const (
	interval = 5 * time.Millisecond
	// slice is the shortest time slice that the kernel grants.
	slice = 100 * time.Microsecond
)

// Pass passes through the scheduler if it is time to do so. Call it after each wait.
// Passing every time would each time wake an idle thread that looks for work.
func (p *Pace) Pass() {
	if time.Since(p.last) >= interval {
		runtime.Gosched()
		p.Passed()
	}
}

// Passed records that the goroutine has just been through the scheduler.
func (p *Pace) Passed() {
	p.last = time.Now()
	if thread := unix.Gettid(); thread != p.thread {
		p.thread = thread
		shortSlices()
	}
}

// shortSlices requests short time slices for this thread, but not for processes that it
// starts. Kernels before 6.12 ignore the request.
func shortSlices() {
	attr, err := unix.SchedGetAttr(0, 0)
	if err != nil {
		return // a seccomp filter may forbid it; forwarding works without
	}
	attr.Runtime = uint64(slice)
	attr.Flags |= unix.SCHED_FLAG_RESET_ON_FORK
	_ = unix.SchedSetAttr(0, attr, 0)
}

var procs sync.Mutex // serialises changes of GOMAXPROCS

// Reserve raises GOMAXPROCS by n until release is called.
func Reserve(n int) (release func()) {
	procs.Lock()
	defer procs.Unlock()
	runtime.GOMAXPROCS(runtime.GOMAXPROCS(0) + n)
	return func() {
		procs.Lock()
		defer procs.Unlock()
		runtime.GOMAXPROCS(runtime.GOMAXPROCS(0) - n)
	}
}

// Dup returns a duplicate of a connection's or file's descriptor outside of the
// runtime's poller, in which each packet would wake a second thread. The caller
// closes it.
func Dup(conn syscall.Conn) (int, error) {
	raw, err := conn.SyscallConn()
	if err != nil {
		return -1, err
	}
	dup, dupErr := -1, error(nil)
	if err := raw.Control(func(fd uintptr) {
		dup, dupErr = unix.FcntlInt(fd, unix.F_DUPFD_CLOEXEC, 3)
	}); err != nil {
		return -1, err
	}
	return dup, dupErr
}
