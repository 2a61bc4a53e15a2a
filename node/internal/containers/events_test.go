package containers

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/events"

	"github.com/ovnd/ovnd/internal/apiserver"
	"github.com/ovnd/ovnd/internal/model"
)

// An eventWatch reads the events of containers as Compose does: it inspects a container that has ended, and waits for
// ever if that seems to run.
type eventWatch struct {
	*testStore
	live <-chan events.Message
}

func watchEvents(s *testStore) eventWatch {
	_, live, cancel, err := model.Subscribe(s.node.Events)
	s.must(err)
	s.t.Cleanup(cancel)
	return eventWatch{s, live}
}

// next returns the next start or end of a container. An end says whether the container is coming back.
func (w eventWatch) next() string {
	for {
		select {
		case m := <-w.live:
			switch m.Action {
			case events.ActionStart:
				return "start"
			case events.ActionDie, events.ActionStop:
				status := w.inspect(m.Actor.ID).State.Status
				comesBack := status == container.StateRunning || status == container.StateRestarting
				return fmt.Sprintf("%s%s back=%t", m.Action, m.Actor.Attributes["exitCode"], comesBack)
			}
		case <-time.After(time.Minute):
			return "nothing"
		}
	}
}

func (w eventWatch) expect(want ...string) {
	w.t.Helper()
	var got []string
	for range want {
		got = append(got, w.next())
	}
	if !slices.Equal(got, want) {
		w.t.Fatalf("events %q, want %q", got, want)
	}
}

// while expects events during a call.
func (w eventWatch) while(call func() error, want ...string) {
	w.t.Helper()
	done := make(chan error, 1)
	go func() { done <- call() }()
	w.expect(want...)
	w.must(<-done)
}

// The events of a container have Docker's order, and its state is never older than its last event.
func TestEventsFollowState(t *testing.T) {
	s := newTestStore(t)
	w := watchEvents(s)
	id := s.create("exit 7", nil)
	for range 10 {
		w.while(func() error { return s.StartContainer(t.Context(), id) }, "start", "die7 back=false")
	}

	id = s.run("exec sleep 1000", func(c *apiserver.CreateContainer) { c.Config.StopSignal = "KILL" })
	w.expect("start")
	w.while(func() error { return s.RestartContainer(t.Context(), id, model.StopOptions{}) }, "die137 back=true", "stop back=true", "start")
	w.while(func() error { return s.ContainerStop(t.Context(), id, model.StopOptions{}) }, "die137 back=false", "stop back=false")

	id = s.run("exec sleep 1000", func(c *apiserver.CreateContainer) { c.HostConfig.RestartPolicy.Name = container.RestartPolicyAlways })
	c := s.get(id)
	c.mu.Lock()
	c.attempts = 20 // the longest delay
	c.rec.StartedAt = time.Now().Add(time.Hour)
	task := c.task
	c.mu.Unlock()
	task.Abort()
	w.expect("start")
	w.next() // its end
	w.while(func() error { return s.ContainerStop(t.Context(), id, model.StopOptions{}) }, "stop back=false")
}
