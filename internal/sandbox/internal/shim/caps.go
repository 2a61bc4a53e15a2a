package shim

import (
	"fmt"
	"syscall"

	"golang.org/x/sys/unix"
	"kernel.org/pub/linux/libs/security/libcap/psx"
)

// dropCapabilities drops all capabilities of this process, and all ways to regain them in
// its user namespace. It empties the bounding set, so that even uid 0 has no capabilities in
// the programs that it executes.
//
// Without allowSetuid it also sets no_new_privs, which all descendants inherit. With it,
// set-user-ID programs work for descendants in another user namespace, because the kernel
// gives those a new bounding set.
//
// keep has the bits of capabilities that this process keeps, and its programs do not inherit.
func dropCapabilities(allowSetuid bool, keep uint32) error {
	// Not with syscall.AllThreadsSyscall6, which a program with cgo does not have.
	var thisThread, allThreads systemCall = syscall.RawSyscall6, psx.Syscall6
	bounded := thisThread // no_new_privs restricts the others, and is faster
	if allowSetuid {
		bounded = allThreads
	}
	if err := emptyBoundingSet(bounded); err != nil {
		return err
	}
	if err := dropIn(thisThread, allowSetuid, keep); err != nil {
		return err
	}
	return dropIn(allThreads, allowSetuid, keep)
}

func emptyBoundingSet(call systemCall) error {
	for c := uintptr(0); ; c++ {
		_, _, errno := call(unix.SYS_PRCTL, unix.PR_CAPBSET_DROP, c, 0, 0, 0, 0)
		if errno == unix.EINVAL {
			return nil // the kernel has no further capability
		}
		if errno != 0 {
			return fmt.Errorf("drop capability %d from the bounding set: %w", c, errno)
		}
	}
}
