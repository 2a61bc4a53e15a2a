package shim

import (
	"cmp"
	"errors"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/proc/proctree"
	"github.com/ovnd/ovnd/internal/sandbox/internal/protocol"
	"github.com/ovnd/ovnd/internal/sandbox/internal/sys"
)

// testGrace is how long the command of a killed `ovnd test` has from SIGTERM to SIGKILL.
const testGrace = time.Second

// handleBeforeStart handles a message of the node before the command runs, and reports whether it may start.
// The node holds the command of `ovnd test` until it has opened the published ports in its namespace.
func (r *shim) handleBeforeStart(e protocol.LinkEvent) (start bool, err error) {
	switch {
	case e.Message.Kind == protocol.NodeAttached:
		sys.CloseFDs(e.FDs)
		r.node = e.Conn
		return !r.cfg.Spec.Test, nil
	case e.Message.Kind == protocol.NodeSocket, e.Message.Kind == protocol.NodeSockets:
		r.handleNodeEvent(e)
		return false, nil
	case e.Message.Kind == protocol.NodeSignal && unix.Signal(e.Message.Signal) == unix.SIGCONT:
		return true, nil
	}
	sys.CloseFDs(e.FDs)
	return false, errors.New(cmp.Or(e.Message.Text, "the node has stopped"))
}

// endWithoutCaller ends the command of a caller that was killed.
func (r *shim) endWithoutCaller() {
	r.signal(unix.SIGHUP)
	r.end()
	if r.cfg.Spec.Test {
		r.killAfter(testGrace)
	}
}

// signalGroup sends a fatal signal to the command's process group.
func (r *shim) signalGroup(s unix.Signal) {
	if !r.running {
		r.end()
		return
	}
	r.cancelled = r.cancelled || s == unix.SIGTERM || s == unix.SIGHUP
	_ = unix.Kill(-r.pid, s) // it may end at any time
}

// awaitCleanup is end for a command that has ended after signalGroup. make and sh end at once, while their children still
// clean up. Those have had their signal, and many programs take a second one as an order to stop cleaning up.
func (r *shim) awaitCleanup() {
	r.killAfter(protocol.EndGrace)
	for _, pid := range proctree.Below(unix.Getpid()) {
		if group, _ := unix.Getpgid(pid); group != r.pid {
			_ = unix.Kill(pid, unix.SIGTERM) // it may end at any time
		}
	}
}
