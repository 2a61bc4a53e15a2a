package workload_test

import (
	"errors"
	"testing"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/container"

	"github.com/ovnd/ovnd/node/internal/workload/workloadtest"
)

// A backup's pause ends by itself, so it must not pass for the user's.
func TestPauseOfServiceTaskDuringBackup(t *testing.T) {
	n := workloadtest.Start(t)
	s := n.Runner.Services()
	if err := errors.Join(s.PrepareTask(t.Context(), serviceTask(t, n, "sleep 1000")), s.StartTask(t.Context(), "t1")); err != nil {
		t.Fatal(err)
	}
	task := n.Runner.Task(n.Runner.Backend().Containers()[0].ID)
	status := func() container.ContainerState { return n.Runner.Backend().Containers()[0].State.Status }
	resume, err := task.PauseBriefly()
	if err != nil {
		t.Fatal(err)
	}
	if err := task.Pause(); !cerrdefs.IsConflict(err) || status() != container.StateRunning {
		t.Errorf("pause during a backup: %v; the task is %s", err, status())
	}
	resume()
	if err := task.Pause(); err != nil || status() != container.StatePaused {
		t.Errorf("pause after a backup: %v; the task is %s", err, status())
	}
	if resume, err = task.PauseBriefly(); err != nil {
		t.Fatal(err)
	}
	if err := s.TerminateTask(t.Context(), "t1"); err != nil || !resume() {
		t.Errorf("the task has continued before SIGKILL, or has not ended: %v", err)
	}
}
