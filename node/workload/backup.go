package workload

import (
	"context"
	"slices"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/cluster"
)

// PauseUsers pauses the tasks that may write to these volumes, for a backup. The caller must call
// resume unless there is an error. One backup at a time may pause tasks.
func (r *Runner) PauseUsers(volumes []string) (resume func(), err error) {
	if !r.backingUp.CompareAndSwap(false, true) {
		return nil, cerrdefs.ErrConflict.WithMessage("another backup is copying volumes: wait for its end")
	}
	var paused []*Task
	resume = func() {
		for _, t := range paused {
			t.Unpause()
			t.backupEdges.Add(1)
		}
		r.backingUp.Store(false)
	}
	for _, t := range r.all() {
		if t.hasEnded() || t.Paused() || !t.writesTo(volumes) {
			continue
		}
		t.backupEdges.Add(1)
		paused = append(paused, t)
		if err := t.Pause(); err != nil {
			resume()
			return nil, err
		}
	}
	return resume, nil
}

func (t *Task) writesTo(volumes []string) bool {
	return t.spec != nil && slices.ContainsFunc(t.spec.Mounts, func(m cluster.TaskMount) bool {
		return m.Type == cluster.MountVolume && !m.ReadOnly && slices.Contains(volumes, m.Source)
	})
}

// markVolumes lets the managers back up the named volumes of a service's task.
func (t *Task) markVolumes() {
	for _, m := range t.spec.Mounts {
		if m.Type == cluster.MountVolume && m.Source != "" {
			t.warn("mark its volume for backups", t.runner.cfg.Images.Volumes.MarkService(m.Source))
		}
	}
}

// noteBackups returns a health check that records whether a backup has paused the task meanwhile.
// Such a check does not make it unhealthy, which would end a service's task.
func (t *Task) noteBackups(check checkFunc) checkFunc {
	return func(ctx context.Context) (int, string, error) {
		t.edgesAtCheck.Store(t.backupEdges.Load())
		return check(ctx)
	}
}

// checkMetBackup reports whether a backup has paused the task during its last health check.
func (t *Task) checkMetBackup() bool {
	before := t.edgesAtCheck.Load()
	return before%2 == 1 || t.backupEdges.Load() != before
}

// resumeAfterBackup lets a restored task of a service continue if the node was killed during a
// backup. Nothing else pauses such a task.
func (t *Task) resumeAfterBackup() {
	if slices.ContainsFunc(t.spec.Mounts, func(m cluster.TaskMount) bool { return m.Type == cluster.MountVolume }) {
		t.DetectPause()
		t.Unpause()
	}
}
