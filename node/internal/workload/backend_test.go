package workload

import (
	"strings"
	"testing"
	"testing/synctest"

	"github.com/moby/moby/api/types/container"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/model"
)

// TestContainerErrors checks the errors for containers that do not exist or run.
func TestContainerErrors(t *testing.T) {
	r := testRunner(t)
	task := addTask(r, serviceRecord())
	synctest.Test(t, func(t *testing.T) {
		b := r.Backend()
		for _, tt := range []struct {
			name, id, want string
			prepare        func()
		}{
			{"unknown", "nosuch", "No such container: nosuch", func() {}},
			{"ended", task.ID(), "is not running", func() { finish(task, 0) }},
			{"not connected", task.ID(), "is not connected to its node", func() { addTask(r, serviceRecord()) }},
		} {
			tt.prepare()
			_, execErr := b.ContainerExec(t.Context(), tt.id, model.ExecConfig{Args: []string{"true"}})
			_, topErr := b.ContainerProcesses(tt.id)
			for _, err := range []error{
				execErr, topErr, b.ContainerKill(t.Context(), tt.id, unix.SIGHUP), b.ContainerStop(t.Context(), tt.id, model.StopOptions{}),
			} {
				if err == nil || !strings.Contains(err.Error(), tt.want) {
					t.Errorf("%s: %v, want %q", tt.name, err, tt.want)
				}
			}
		}
	})
}

// TestWaitTask waits for the end of a task and for its removal.
func TestWaitTask(t *testing.T) {
	r := testRunner(t)
	synctest.Test(t, func(t *testing.T) {
		task := addTask(r, serviceRecord())
		wait := func(condition container.WaitCondition) chan model.ExitStatus {
			wait, err := r.Backend().ContainerWait(task.ID(), condition)
			if err != nil {
				t.Fatal(err)
			}
			done := make(chan model.ExitStatus, 1)
			go func() {
				exit, _ := wait(t.Context())
				done <- exit
			}()
			return done
		}
		ended, removed := wait(container.WaitConditionNotRunning), wait(container.WaitConditionRemoved)
		finish(task, 3)
		if exit := <-ended; exit.Code != 3 {
			t.Errorf("ended: %+v", exit)
		}
		if synctest.Wait(); len(removed) > 0 {
			t.Error("the call returned before the removal")
		}
		if err := task.Remove(); err != nil {
			t.Fatal(err)
		}
		if exit := <-removed; exit.Code != 3 {
			t.Errorf("removed: %+v", exit)
		}
	})
}
