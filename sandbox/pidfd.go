package sandbox

import (
	"bytes"
	"fmt"
	"os"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/sandbox/internal/sys"
)

// hostPID returns the ID of a pidfd's process in this process's PID namespace, because
// a shim knows only the IDs in its own namespace. It returns 0 if the process has
// ended or pidfd is not a pidfd.
func hostPID(pidfd int) int {
	if pidfd < 0 {
		return 0
	}
	b, err := os.ReadFile(fmt.Sprintf("/proc/self/fdinfo/%d", pidfd))
	if err != nil {
		return 0
	}
	for line := range bytes.Lines(b) {
		if v, ok := bytes.CutPrefix(line, []byte("Pid:")); ok {
			pid, _ := strconv.Atoi(string(bytes.TrimSpace(v)))
			return max(pid, 0) // -1: reaped
		}
	}
	return 0
}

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
