package sandbox

import (
	"unsafe"

	"golang.org/x/sys/unix"
)

// kernelSigaction has the size of the kernel's struct sigaction: handler, flags,
// restorer and a mask of at most 8 bytes. Only the zero value is used, which means the
// default action.
type kernelSigaction [4]uint64

// withDefaultAction runs f while signal s has its default action. signal.Reset is not
// enough: it keeps the runtime's handler for signals whose default action is to stop
// the process.
func withDefaultAction(s unix.Signal, f func()) {
	var dfl, old kernelSigaction
	if sigaction(s, &dfl, &old) == 0 {
		defer sigaction(s, &old, nil)
	}
	f()
}

func sigaction(s unix.Signal, act, old *kernelSigaction) unix.Errno {
	_, _, errno := unix.RawSyscall6(unix.SYS_RT_SIGACTION, uintptr(s),
		uintptr(unsafe.Pointer(act)), uintptr(unsafe.Pointer(old)), 8, 0, 0)
	return errno
}
