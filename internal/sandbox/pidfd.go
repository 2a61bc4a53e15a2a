package sandbox

import (
	"os"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/sandbox/internal/sys"
)

// awaitExit returns when a child has ended, without reaping it. It waits in the runtime's
// poller: a wait system call would keep a thread for each child, and Go never ends a
// thread. On kernels before 5.10 it returns at once.
func awaitExit(pid int) {
	fd, err := unix.PidfdOpen(pid, unix.PIDFD_NONBLOCK)
	if err != nil {
		return
	}
	f := os.NewFile(uintptr(fd), "pidfd")
	defer func() { _ = f.Close() }()
	if raw, err := f.SyscallConn(); err == nil {
		_ = raw.Read(func(uintptr) bool { return sys.Readable([]int{fd}) }) // the caller waits anyway
	}
}
