package freezer

import (
	"slices"

	"golang.org/x/sys/unix"
)

// failAfterStop are the system calls that fail with EINTR after a stop, though they have done nothing and
// no signal handler has run: see signal(7). The kernel restarts the others.
var failAfterStop = []uint64{
	unix.SYS_EPOLL_WAIT, unix.SYS_EPOLL_PWAIT, unix.SYS_EPOLL_PWAIT2, unix.SYS_RT_SIGTIMEDWAIT, unix.SYS_SEMOP, unix.SYS_SEMTIMEDOP,
	unix.SYS_IO_GETEVENTS, unix.SYS_IO_URING_ENTER,
	// These calls fail that way only on a socket with a timeout.
	unix.SYS_ACCEPT, unix.SYS_ACCEPT4, unix.SYS_CONNECT, unix.SYS_READ, unix.SYS_READV, unix.SYS_RECVFROM, unix.SYS_RECVMSG, unix.SYS_RECVMMSG,
	unix.SYS_WRITE, unix.SYS_WRITEV, unix.SYS_SENDTO, unix.SYS_SENDMSG, unix.SYS_SENDMMSG, unix.SYS_SENDFILE, unix.SYS_SPLICE,
}

// restartSystemCall makes a stopped thread repeat a call that the stop has interrupted. Its timeout begins anew.
func restartSystemCall(tid int) {
	const (
		restartUnlessHandled = 514  // ERESTARTNOHAND of linux/errno.h: it becomes EINTR if a signal handler runs
		codeSegment64        = 0x33 // 32-bit programs have other numbers for their calls
	)
	var regs unix.PtraceRegs
	if unix.PtraceGetRegs(tid, &regs) != nil { // it is not traced, or has ended
		return
	}
	if regs.Cs == codeSegment64 && int64(regs.Rax) == -int64(unix.EINTR) && slices.Contains(failAfterStop, regs.Orig_rax) {
		regs.Rax = 1<<64 - restartUnlessHandled
		_ = unix.PtraceSetRegs(tid, &regs) // it may have been killed
	}
}
