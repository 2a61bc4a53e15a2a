package workload

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"

	cerrdefs "github.com/containerd/errdefs"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/proc/proctree"
	"github.com/ovnd/ovnd/internal/wakeup"
	"github.com/ovnd/ovnd/node/internal/workload/freezer"
)

// A taskPause freezes and thaws a task's processes.
type taskPause struct {
	info     *taskInfo
	liveInit func() int // Task.liveInit
	save     func()     // writes the task's record

	// edges counts the beginnings and ends of pauses, so it is odd during one.
	edges atomic.Uint32
	// lasting is set during a user's pause, but not during that of a backup or commit.
	lasting atomic.Bool

	mu   sync.Mutex
	thaw func() // nil unless the task is paused
}

// Pause stops all processes of the task, so that they do not notice. The pause outlives the node.
func (t *Task) Pause() error { return t.pause.begin() }

func (tp *taskPause) begin() error {
	tp.mu.Lock()
	defer tp.mu.Unlock()
	if reason := tp.obstacle(); reason != "" {
		return cerrdefs.ErrConflict.WithMessage("container " + tp.info.Name() + " cannot be paused: " + reason)
	}
	tp.setLasting(true) // first, so that a node that is killed meanwhile looks for the pause
	_, err := tp.freezeLocked(freezer.Lasting)
	if !tp.isPaused() {
		tp.setLasting(false)
	}
	return err
}

// obstacle returns why a user cannot pause the task, with the remedy, or "".
func (tp *taskPause) obstacle() string {
	switch {
	case tp.info.owner == ownerCommand:
		return "it belongs to `ovnd run` or to another engine; send it SIGSTOP, or pause it with that engine"
	case tp.info.isSidecar():
		return "it is a sidecar, whose application ovnd does not run; pause the application, or use `ovnd fault --cut`"
	case tp.isPaused() && !tp.lasting.Load():
		return "a backup or commit is copying its files; try again afterwards"
	}
	return ""
}

// setLasting notes the beginning or end of a user's pause, for a service's task also in its record.
func (tp *taskPause) setLasting(lasting bool) {
	if tp.lasting.Swap(lasting) != lasting && tp.info.owner == ownerService {
		tp.save()
	}
}

// PauseBriefly pauses the task until resume is called or the node ends, unless it is paused already. resume
// reports whether the task has stayed paused.
func (t *Task) PauseBriefly() (resume func() (stayed bool), err error) { return t.pause.beginBriefly() }

func (tp *taskPause) beginBriefly() (resume func() (stayed bool), err error) {
	tp.mu.Lock()
	defer tp.mu.Unlock()
	began, err := tp.freezeLocked(freezer.WithCaller)
	if err != nil {
		return nil, err
	}
	edges := tp.edges.Load()
	return func() bool {
		tp.mu.Lock()
		defer tp.mu.Unlock()
		stayed := tp.edges.Load() == edges
		if stayed && began {
			tp.thawLocked()
		}
		return stayed
	}, nil
}

// freezeLocked does nothing if the task is paused, or has no processes.
func (tp *taskPause) freezeLocked(term freezer.Term) (began bool, err error) {
	init := tp.liveInit()
	if tp.thaw != nil || init == 0 {
		return false, nil
	}
	tp.edges.Add(1) // first, so that no health check starts meanwhile
	p, err := freezer.Freeze(init, term)
	if err != nil {
		tp.edges.Add(1)
		return false, fmt.Errorf("cannot pause container %s: %w", tp.info.Name(), err)
	}
	if p.Signalled > 0 {
		tp.info.log.Warn("paused processes with SIGSTOP, which they may notice: they are under a debugger, or this machine forbids ptrace",
			"task", tp.info.Name(), "processes", p.Signalled)
	}
	tp.holdLocked(p.Thaw)
	return true, nil
}

// holdLocked records a pause. The end of the task releases it, without counting as its end: nothing has continued.
func (tp *taskPause) holdLocked(thaw func()) {
	thawed := make(chan struct{})
	release := sync.OnceFunc(func() {
		thaw()
		close(thawed)
	})
	tp.thaw = release
	go func() {
		select {
		case <-tp.info.ended:
			release()
		case <-thawed:
		}
	}()
}

// Unpause lets the processes of a paused task continue.
func (t *Task) Unpause() { t.pause.end() }

func (tp *taskPause) end() {
	tp.mu.Lock()
	defer tp.mu.Unlock()
	tp.thawLocked()
}

func (tp *taskPause) thawLocked() {
	if tp.thaw != nil {
		tp.thaw()
		tp.thaw = nil
		tp.edges.Add(1)
		tp.setLasting(false)
	}
}

// DetectPause takes over the pause of a restored task. Earlier versions paused with SIGSTOP.
func (t *Task) DetectPause() { t.pause.detect() }

func (tp *taskPause) detect() {
	tp.mu.Lock()
	defer tp.mu.Unlock()
	init := tp.liveInit()
	if tp.thaw != nil || init == 0 {
		return
	}
	switch p := freezer.Find(init); {
	case p != nil:
		tp.holdLocked(p.Thaw)
	case tp.allStopped():
		tp.holdLocked(tp.continueAll)
	default:
		tp.lasting.Store(false)
		return
	}
	tp.lasting.Store(true)
	tp.edges.Add(1)
}

// allStopped reports whether the task has processes, and a signal has stopped them all.
func (tp *taskPause) allStopped() (stopped bool) {
	for _, pid := range processesBelow(tp.liveInit()) {
		stat, err := proctree.StatOf(pid)
		if err != nil || stat.State == "Z" {
			continue // it has ended
		}
		if stat.State != "T" {
			return false
		}
		stopped = true
	}
	return stopped
}

func (tp *taskPause) continueAll() {
	for _, pid := range processesBelow(tp.liveInit()) {
		_ = unix.Kill(pid, unix.SIGCONT) // it may have ended
	}
}

// Paused reports whether the task is paused.
func (t *Task) Paused() bool { return t.pause.isPaused() }

func (tp *taskPause) isPaused() bool { return tp.edges.Load()%2 == 1 && !tp.info.hasEnded() }

// unlessPaused returns a health check that does not run during a pause, and has no result if one begins meanwhile.
//
// isAwaited says that the swarm waits until healthy is closed. Until then a user's pause fails the check, or an update
// would wait forever.
func (tp *taskPause) unlessPaused(check checkFunc, isAwaited bool, healthy <-chan struct{}) checkFunc {
	return func(ctx context.Context) (code int, output string, err error) {
		edges := tp.edges.Load()
		if edges%2 == 1 {
			if isAwaited && tp.lasting.Load() && !wakeup.Closed(healthy) {
				return 1, "the task is paused", nil
			}
			return 0, "", context.Canceled
		}
		code, output, err = check(ctx)
		if tp.edges.Load() != edges {
			return 0, "", context.Canceled
		}
		return code, output, err
	}
}
