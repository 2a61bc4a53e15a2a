package shim

import (
	"os"
	"unsafe"

	"golang.org/x/sys/unix"
)

// scopeSignals keeps this thread and the processes that it starts from signalling any others. Without a PID namespace,
// `pkill java` in a container would also end the job's tests. It does nothing on a kernel without Landlock's scopes
// (Linux 6.12), and needs CAP_SYS_ADMIN.
func scopeSignals() error {
	// Before erratum 2, a scope also denies signals between the threads of one process, which Go's runtime needs.
	const threadsErratum = 1 << 1
	errata, _, errno := unix.Syscall(unix.SYS_LANDLOCK_CREATE_RULESET, 0, 0, unix.LANDLOCK_CREATE_RULESET_ERRATA)
	if errno != 0 || errata&threadsErratum == 0 {
		return nil
	}
	attr := unix.LandlockRulesetAttr{Scoped: unix.LANDLOCK_SCOPE_SIGNAL}
	ruleset, _, errno := unix.Syscall(unix.SYS_LANDLOCK_CREATE_RULESET, uintptr(unsafe.Pointer(&attr)), unsafe.Sizeof(attr), 0)
	if errno == 0 {
		_, _, errno = unix.Syscall(unix.SYS_LANDLOCK_RESTRICT_SELF, ruleset, 0, 0)
		_ = unix.Close(int(ruleset)) // nothing was written
	}
	if errno != 0 {
		return os.NewSyscallError("limit the container's signals with Landlock", errno)
	}
	return nil
}
