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

// A taskPause is the state of a task's pause.
type taskPause struct {
	// edges counts the beginnings and ends of pauses, so it is odd during one.
	edges atomic.Uint32
	// lasting is set during a user's pause, but not during that of a backup or commit.
	lasting atomic.Bool
	// starting is held from the launch until the command runs.
	starting sync.Mutex

	mu   sync.Mutex
	thaw func() // nil unless the task is paused
}

// Pause stops all processes of the task, so that they do not notice. The pause outlives the node.
func (t *Task) Pause() error {
	t.pause.mu.Lock()
	defer t.pause.mu.Unlock()
	if reason := t.pauseObstacle(); reason != "" {
		return cerrdefs.ErrConflict.WithMessage("container " + t.Name() + " cannot be paused: " + reason)
	}
	t.setLasting(true) // first, so that a node that is killed meanwhile looks for the pause
	_, err := t.beginPauseLocked(freezer.Lasting)
	if !t.Paused() {
		t.setLasting(false)
	}
	return err
}

// pauseObstacle returns why a user cannot pause the task, with the remedy, or "".
func (t *Task) pauseObstacle() string {
	switch {
	case t.owner == ownerCommand:
		return "it belongs to `ovnd run` or to another engine; send it SIGSTOP, or pause it with that engine"
	case t.isSidecar():
		return "it is a sidecar, whose application ovnd does not run; pause the application, or use `ovnd fault --cut`"
	case t.Paused() && !t.pause.lasting.Load():
		return "a backup or commit is copying its files; try again afterwards"
	}
	return ""
}

// setLasting notes the beginning or end of a user's pause, for a service's task also in its record.
func (t *Task) setLasting(lasting bool) {
	if t.pause.lasting.Swap(lasting) == lasting || t.owner != ownerService {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.warn("record its pause", t.saveLocked())
}

// PauseBriefly pauses the task until resume is called or the node ends, unless it is paused already. resume
// reports whether the task has stayed paused.
func (t *Task) PauseBriefly() (resume func() (stayed bool), err error) {
	t.pause.mu.Lock()
	defer t.pause.mu.Unlock()
	began, err := t.beginPauseLocked(freezer.WithCaller)
	if err != nil {
		return nil, err
	}
	edges := t.pause.edges.Load()
	return func() bool {
		t.pause.mu.Lock()
		defer t.pause.mu.Unlock()
		stayed := t.pause.edges.Load() == edges
		if stayed && began {
			t.unpauseLocked()
		}
		return stayed
	}, nil
}

// beginPauseLocked does nothing if the task is paused, or has no processes.
func (t *Task) beginPauseLocked(term freezer.Term) (began bool, err error) {
	init := t.liveInit()
	if t.pause.thaw != nil || init == 0 {
		return false, nil
	}
	t.pause.edges.Add(1) // first, so that no health check starts meanwhile
	p, err := freezer.Freeze(init, term)
	if err != nil {
		t.pause.edges.Add(1)
		return false, fmt.Errorf("cannot pause container %s: %w", t.Name(), err)
	}
	if p.Signalled > 0 {
		t.runner.log.Warn("paused processes with SIGSTOP, which they may notice: they are under a debugger, or this machine forbids ptrace",
			"task", t.Name(), "processes", p.Signalled)
	}
	t.holdLocked(p.Thaw)
	return true, nil
}

// holdLocked records a pause. The end of the task releases it, without counting as its end: nothing has continued.
func (t *Task) holdLocked(thaw func()) {
	thawed := make(chan struct{})
	release := sync.OnceFunc(func() {
		thaw()
		close(thawed)
	})
	t.pause.thaw = release
	go func() {
		select {
		case <-t.ended:
			release()
		case <-thawed:
		}
	}()
}

// Unpause lets the processes of a paused task continue.
func (t *Task) Unpause() {
	t.pause.mu.Lock()
	defer t.pause.mu.Unlock()
	t.unpauseLocked()
}

func (t *Task) unpauseLocked() {
	if t.pause.thaw != nil {
		t.pause.thaw()
		t.pause.thaw = nil
		t.pause.edges.Add(1)
		t.setLasting(false)
	}
}

// DetectPause takes over the pause of a restored task. Earlier versions paused with SIGSTOP.
func (t *Task) DetectPause() {
	t.pause.mu.Lock()
	defer t.pause.mu.Unlock()
	init := t.liveInit()
	if t.pause.thaw != nil || init == 0 {
		return
	}
	switch p := freezer.Find(init); {
	case p != nil:
		t.holdLocked(p.Thaw)
	case t.allStopped():
		t.holdLocked(t.continueAll)
	default:
		t.pause.lasting.Store(false)
		return
	}
	t.pause.lasting.Store(true)
	t.pause.edges.Add(1)
}

// allStopped reports whether the task has processes, and a signal has stopped them all.
func (t *Task) allStopped() (stopped bool) {
	for _, pid := range t.processes() {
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

func (t *Task) continueAll() {
	for _, pid := range t.processes() {
		_ = unix.Kill(pid, unix.SIGCONT) // it may have ended
	}
}

// Paused reports whether the task is paused.
func (t *Task) Paused() bool { return t.pause.edges.Load()%2 == 1 && !t.hasEnded() }

// unlessPaused returns a health check that does not run during a pause, and has no result if one begins meanwhile.
//
// isAwaited says that the swarm waits for the task to become healthy. Until then a user's pause fails the check, or an
// update would wait forever.
func (t *Task) unlessPaused(check checkFunc, isAwaited bool) checkFunc {
	return func(ctx context.Context) (code int, output string, err error) {
		edges := t.pause.edges.Load()
		if edges%2 == 1 {
			if isAwaited && t.pause.lasting.Load() && !wakeup.Closed(t.healthy) {
				return 1, "the task is paused", nil
			}
			return 0, "", context.Canceled
		}
		code, output, err = check(ctx)
		if t.pause.edges.Load() != edges {
			return 0, "", context.Canceled
		}
		return code, output, err
	}
}
