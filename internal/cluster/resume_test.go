package cluster

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/moby/swarmkit/v2/agent/exec"
	swarmapi "github.com/moby/swarmkit/v2/api"
	"google.golang.org/grpc/metadata"
)

// startedController returns the controller of a task that runs.
func startedController(t *testing.T, c *Cluster, id string) exec.Controller {
	t.Helper()
	tc, err := (&executor{c: c}).Controller(&swarmapi.Task{
		ID: id, Spec: swarmapi.TaskSpec{Runtime: &swarmapi.TaskSpec_Container{Container: &swarmapi.ContainerSpec{Image: "web"}}},
	})
	if err == nil {
		err = tc.Start(t.Context())
	}
	if err != nil {
		t.Fatal(err)
	}
	return tc
}

func TestAgentListsRunningTasks(t *testing.T) {
	runner := newFakeRunner(t.TempDir(), func(string, any) {})
	c := compose(&localNode{taskRunner: runner, log: slog.Default()})
	asLeaderSees := func() func(string) bool {
		md, _ := metadata.FromOutgoingContext(c.withRunningTasks(t.Context()))
		return stillRuns(metadata.NewIncomingContext(t.Context(), md))
	}
	if asLeaderSees()("runs") || !stillRuns(t.Context())("runs") {
		t.Error("an agent without tasks counts as an old one, or the other way round")
	}
	startedController(t, c, "runs")
	ended, stopped := startedController(t, c, "ended"), startedController(t, c, "stopped")
	if err := errors.Join(runner.ShutdownTask(t.Context(), "ended"), stopped.Shutdown(t.Context())); err != nil {
		t.Fatal(err)
	}
	_ = ended.Wait(t.Context()) // its exit status
	for id, want := range map[string]bool{"runs": true, "ended": false, "stopped": false, "unknown": false} {
		if got := asLeaderSees()(id); got != want {
			t.Errorf("task %q runs: %v", id, got)
		}
	}
}

// SwarmKit may have a call in progress that it never cancels: see doUntilStop.
func TestShutdownEndsForgottenWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := compose(&localNode{taskRunner: newFakeRunner(t.TempDir(), func(string, any) {}), log: slog.Default()})
		tc, forgotten := startedController(t, c, "t1"), make(chan error, 1)
		go func() { forgotten <- tc.Wait(t.Context()) }()
		synctest.Wait()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if err := tc.Shutdown(ctx); err != nil {
			t.Fatal(err)
		}
		if err := <-forgotten; !errors.Is(err, context.Canceled) { // any other error would fail the task
			t.Errorf("Wait returned %v", err)
		}
	})
}
