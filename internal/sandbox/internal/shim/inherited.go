package shim

import (
	"errors"
	"os"
	"os/signal"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/sandbox/container"
)

// A node inherits settings from the shell that has started it, and its shims inherit them from the node. A container
// gets Docker's instead, as far as a process without privileges can change them.

const containerUmask = 0o022

// resetInherited resets the umask, the personality and the signals for the processes that this thread starts.
func resetInherited() error {
	unix.Umask(containerUmask)
	_, _, _ = unix.RawSyscall(unix.SYS_PERSONALITY, 0, 0, 0) // PER_LINUX: undoes setarch(8)
	// A child has the default action for each signal that its parent handles. Go and runTask handle the others.
	signal.Notify(make(chan os.Signal, 1), unix.SIGCONT, unix.SIGTTIN, unix.SIGTTOU)
	return os.NewSyscallError("unblock signals", unix.PthreadSigmask(unix.SIG_SETMASK, new(unix.Sigset_t), nil))
}

// defaultLimits returns the soft limits of Docker's containers, capped by this process's hard limits.
func defaultLimits() (limits []container.Limit, err error) {
	const unlimited = unix.RLIM_INFINITY
	for resource, soft := range map[int]uint64{
		unix.RLIMIT_AS: unlimited, unix.RLIMIT_CPU: unlimited, unix.RLIMIT_DATA: unlimited, unix.RLIMIT_FSIZE: unlimited,
		unix.RLIMIT_NPROC: unlimited, unix.RLIMIT_NOFILE: 1 << 20, unix.RLIMIT_STACK: 8 << 20,
	} {
		var own unix.Rlimit
		err = errors.Join(err, unix.Getrlimit(resource, &own))
		if resource == unix.RLIMIT_STACK {
			soft = max(soft, own.Cur) // programs may rely on a larger one
		}
		limits = append(limits, container.Limit{Resource: resource, Soft: min(soft, own.Max), Hard: own.Max})
	}
	return limits, err
}
