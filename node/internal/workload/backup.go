package workload

import (
	"context"
	"fmt"
	"slices"
	"sync"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/internal/model"
)

// A backupRun has the volumes that a backup holds. done is closed when that changes.
type backupRun struct {
	volumes []string
	done    chan struct{}
}

// A WriterPause keeps volumes from changing. Its methods are safe for concurrent use.
type WriterPause struct {
	runner *Runner

	mu     sync.Mutex
	run    *backupRun            // nil after the end
	paused map[*Task]func() bool // resumes each task
	err    error
}

// PauseWriters pauses the tasks that may write to these volumes, and keeps others from starting, for one
// backup at a time. The caller must end the pause, unless there is an error.
func (r *Runner) PauseWriters(volumes []string) (*WriterPause, error) {
	run := &backupRun{volumes: volumes, done: make(chan struct{})}
	if !r.backup.CompareAndSwap(nil, run) {
		return nil, cerrdefs.ErrConflict.WithMessage("another backup is copying volumes: wait for its end")
	}
	p := &WriterPause{runner: r, run: run, paused: make(map[*Task]func() bool)}
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, t := range r.writersOf(volumes) {
		t.mounts.starting.Lock()
		resume, err := t.PauseBriefly()
		t.mounts.starting.Unlock()
		if err != nil {
			p.holdOnlyLocked(nil)
			return nil, err
		}
		p.paused[t] = resume
	}
	return p, nil
}

// Release lets the tasks continue that are paused only because of the volumes for which copied is true.
func (p *WriterPause) Release(copied func(volume string) bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.run != nil {
		p.holdOnlyLocked(slices.DeleteFunc(slices.Clone(p.run.volumes), copied))
	}
}

// End releases all volumes. It returns an error if a task has continued before its volumes were released.
func (p *WriterPause) End() error {
	p.Release(func(string) bool { return true })
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.err
}

func (p *WriterPause) holdOnlyLocked(volumes []string) {
	for t, resume := range p.paused {
		if t.mounts.writesTo(volumes) {
			continue
		}
		if delete(p.paused, t); !resume() {
			p.err = fmt.Errorf("container %s was stopped or unpaused during the copy, and may have changed its volumes: try again", t.Name())
		}
	}
	defer close(p.run.done)
	if p.run = nil; len(volumes) > 0 {
		p.run = &backupRun{volumes: volumes, done: make(chan struct{})}
	}
	p.runner.backup.Store(p.run)
}

// HasWriters reports whether a task that has not ended may write to a volume.
func (r *Runner) HasWriters(volume string) bool { return len(r.writersOf([]string{volume})) > 0 }

func (r *Runner) writersOf(volumes []string) []*Task {
	return slices.DeleteFunc(slices.Clone(r.all()), func(t *Task) bool { return t.hasEnded() || !t.mounts.writesTo(volumes) })
}

// waitForBackup waits while a backup copies the task's volumes. Until done is called, a backup waits for the task.
func (t *Task) waitForBackup(ctx context.Context) (done func(), err error) {
	for {
		t.mounts.starting.Lock()
		run := t.runner.backup.Load()
		if run == nil || !t.mounts.writesTo(run.volumes) {
			return t.mounts.starting.Unlock, nil
		}
		t.mounts.starting.Unlock()
		select {
		case <-run.done:
		case <-t.ended:
			return func() {}, nil
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// resumeAfterBackup lets a restored task of a service continue if a node of an earlier version was killed
// during a backup.
func (t *Task) resumeAfterBackup() {
	if slices.ContainsFunc(t.spec.Mounts, func(m model.TaskMount) bool { return m.Type == model.MountVolume }) {
		t.DetectPause()
		t.Unpause()
	}
}

// MountedBy returns the names of the tasks and containers that mount a volume and have not ended.
func (r *Runner) MountedBy(volume string) (names []string) {
	for _, t := range r.all() {
		if !t.hasEnded() && slices.Contains(t.mounts.names, volume) {
			names = append(names, t.Name())
		}
	}
	return names
}
