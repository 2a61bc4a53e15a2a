package containers

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/moby/moby/api/types/container"

	"github.com/ovnd/ovnd/internal/apiserver"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// A backup keeps the writers of its volumes from running, and learns if one has.
func TestPauseForBackup(t *testing.T) {
	s := newTestStore(t)
	withVolume := func(c *apiserver.CreateContainer) { c.HostConfig.Binds = []string{"data:/data"} }
	id := s.run("trap 'echo CONT' CONT; echo up; while :; do sleep 0.01; done", withVolume)
	eventually.True(t, "the handler is set", func() bool { return s.logOf(id) != "" })
	pause, err := s.node.Runner.PauseWriters([]string{"data", "idle", "other"})
	s.must(err)
	pause.Release(func(volume string) bool { return volume == "other" })
	if status := s.inspect(id).State.Status; status != container.StatePaused {
		t.Errorf("the container is %s", status)
	}
	late := s.create("echo up", withVolume)
	started := make(chan error, 1)
	go func() { started <- s.StartContainer(context.Background(), late) }()
	select {
	case err := <-started:
		t.Fatalf("a container starts during the copy: %v", err)
	case <-time.After(300 * time.Millisecond):
	}
	pause.Release(func(volume string) bool { return volume == "data" })
	s.must(errors.Join(<-started, pause.End()))

	pause, err = s.node.Runner.PauseWriters([]string{"data"})
	s.must(errors.Join(err, s.UnpauseContainer(id), s.PauseContainer(id)))
	if err := pause.End(); err == nil || !s.node.Runner.Task(id).Paused() {
		t.Errorf("after unpause and pause the backup ends with %v, or has ended the user's pause", err)
	}
	s.must(s.ContainerStop(t.Context(), id, model.StopOptions{Signal: 9}))
	if log := s.logOf(id); strings.Contains(log, "CONT") {
		t.Errorf("the container has noticed: %q", log)
	}
}
