package workload

import (
	"context"
	"fmt"
	"slices"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/internal/model"
)

// A backupRun is a copy of volumes in progress.
type backupRun struct {
	volumes []string
	done    chan struct{}
}

// PauseWriters pauses the tasks that may write to these volumes, and keeps others from starting, for one
// backup at a time. The caller must call resume once, unless there is an error. resume returns an error
// if a task has continued earlier.
func (r *Runner) PauseWriters(volumes []string) (resume func() error, err error) {
	run := &backupRun{volumes: volumes, done: make(chan struct{})}
	if !r.backup.CompareAndSwap(nil, run) {
		return nil, cerrdefs.ErrConflict.WithMessage("another backup is copying volumes: wait for its end")
	}
	paused := make(map[*Task]func() bool)
	resume = func() (err error) {
		for t, resumeTask := range paused {
			if !resumeTask() {
				err = fmt.Errorf("container %s was stopped or unpaused during the copy, and may have changed its volumes: try again", t.Name())
			}
		}
		r.backup.Store(nil)
		close(run.done)
		return err
	}
	for _, t := range r.all() {
		if t.hasEnded() || !t.writesTo(volumes) {
			continue
		}
		t.pause.starting.Lock()
		resumeTask, err := t.PauseBriefly()
		t.pause.starting.Unlock()
		if err != nil {
			_ = resume() // nothing has been copied
			return nil, err
		}
		paused[t] = resumeTask
	}
	return resume, nil
}

// waitForBackup waits while a backup copies the task's volumes. Until done is called, a backup waits for the task.
func (t *Task) waitForBackup(ctx context.Context) (done func(), err error) {
	for {
		t.pause.starting.Lock()
		run := t.runner.backup.Load()
		if run == nil || !t.writesTo(run.volumes) {
			return t.pause.starting.Unlock, nil
		}
		t.pause.starting.Unlock()
		select {
		case <-run.done:
		case <-t.ended:
			return func() {}, nil
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

func (t *Task) writesTo(volumes []string) bool {
	return t.spec != nil && slices.ContainsFunc(t.spec.Mounts, func(m model.TaskMount) bool {
		return m.Type == model.MountVolume && !m.ReadOnly && slices.Contains(volumes, m.Source)
	})
}

// markVolumes lets the managers back up the named volumes of a service's task.
func (t *Task) markVolumes() {
	for _, m := range t.spec.Mounts {
		if m.Type == model.MountVolume && m.Source != "" {
			t.warn("mark its volume for backups", t.runner.cfg.Images.Volumes.MarkService(m.Source))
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
		if !t.hasEnded() && slices.Contains(t.volumeNames(), volume) {
			names = append(names, t.Name())
		}
	}
	return names
}
