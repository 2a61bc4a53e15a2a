package shim

import (
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/proc/proctree"
)

// The command of an `ovnd run` may leave processes behind. Daemons, which have created
// their own session, keep the sandbox alive, so that `ovnd run -- nginx` works.
// Background jobs of a shell, which are in the session of the user's terminal, end with
// the command: `sh -c 'server & client'` returns when the client has ended.

const (
	// jobGrace is the time between SIGTERM and SIGKILL for background jobs.
	jobGrace = time.Second
	// A daemon's parent ends before the daemon has created its session. So processes
	// get time for that: daemonInterval if they sleep, daemonTimeout if they are busy.
	daemonInterval = 20 * time.Millisecond
	daemonTimeout  = 2 * time.Second
)

// awaitDaemon starts to watch the processes that the command left: see
// endJobsWithoutDaemon.
func (r *shim) awaitDaemon() {
	if r.daemonCheck == nil {
		r.daemonDeadline, r.daemonCheck = time.Now().Add(daemonTimeout), time.After(daemonInterval)
	}
}

// endJobsWithoutDaemon ends the background jobs unless one of the processes is a daemon.
func (r *shim) endJobsWithoutDaemon() {
	r.daemonCheck = nil
	if r.ending {
		return
	}
	left := proctree.Live(proctree.Below(unix.Getpid()))
	own, err := unix.Getsid(0)
	if err != nil || slices.ContainsFunc(left, func(p proctree.Stat) bool { return p.Session != own }) {
		return
	}
	if slices.ContainsFunc(left, proctree.Stat.IsBusy) && time.Now().Before(r.daemonDeadline) {
		r.daemonCheck = time.After(daemonInterval)
		return
	}
	r.killAfter(jobGrace)
	signalAll(unix.SIGTERM)
	signalAll(unix.SIGCONT)
}
