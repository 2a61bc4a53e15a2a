package shim

import (
	"errors"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/proc/proctree"
)

// A childEvent is a change in the state of a child process.
type childEvent struct {
	pid    int
	status unix.WaitStatus
}

// reap waits for the children of this process and closes events when none is left. PID
// 1 and subreapers inherit all orphans among their descendants.
func reap(events chan<- childEvent) {
	defer close(events)
	for {
		var status unix.WaitStatus
		pid, err := unix.Wait4(-1, &status, unix.WUNTRACED, nil)
		if errors.Is(err, unix.EINTR) {
			continue
		}
		if err != nil { // ECHILD
			return
		}
		events <- childEvent{pid, status}
	}
}

// signalAll sends a signal to every process of the sandbox except its shim.
func signalAll(s unix.Signal) {
	if unix.Getpid() == 1 {
		_ = unix.Kill(-1, s)
		return
	}
	// Without a PID namespace, -1 would mean every process of the user.
	for _, pid := range proctree.Below(unix.Getpid()) {
		_ = unix.Kill(pid, s)
	}
}
