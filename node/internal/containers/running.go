package containers

import (
	"context"
	"time"

	"github.com/ovnd/ovnd/internal/apiserver"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/node/internal/workload"
)

// running returns the task of a container that must be running.
func (s *Store) running(id string) (*workload.Task, error) {
	c, err := s.find(id)
	if err != nil {
		return nil, err
	}
	if _, t := c.snapshot(); t != nil {
		return t, nil
	}
	return nil, workload.NotRunning(id)
}

// anyTask is like running, but also finds the tasks of services and commands.
func (s *Store) anyTask(id string) (*workload.Task, error) {
	if t := s.cfg.Runner.Task(id); t != nil && s.get(id) == nil {
		return t, nil
	}
	return s.running(id)
}

// PauseContainer implements apiserver.StoredContainers.
func (s *Store) PauseContainer(id string) error {
	t, err := s.anyTask(id)
	if err != nil {
		return err
	}
	return t.Pause()
}

// UnpauseContainer implements apiserver.StoredContainers.
func (s *Store) UnpauseContainer(id string) error {
	t, err := s.anyTask(id)
	if err == nil {
		t.Unpause()
	}
	return err
}

// ResizeContainer implements apiserver.StoredContainers.
func (s *Store) ResizeContainer(id string, rows, columns uint16) error {
	t, err := s.running(id)
	if err != nil {
		return err
	}
	return t.Resize(context.Background(), rows, columns)
}

// AttachContainer implements apiserver.StoredContainers.
func (s *Store) AttachContainer(id string) (apiserver.ContainerStreams, error) {
	c, err := s.find(id)
	if err != nil {
		return nil, err
	}
	return c.console.attach(), nil
}

// ContainerExec implements apiserver.ContainerBackend.
func (s *Store) ContainerExec(ctx context.Context, id string, e model.ExecConfig) (model.ExecProcess, error) {
	return s.tasks.ContainerExec(ctx, id, e)
}

// ContainerProcesses implements apiserver.ContainerBackend.
func (s *Store) ContainerProcesses(id string) ([]int, error) { return s.tasks.ContainerProcesses(id) }

// firstOutput is how long after its start a container has for its first lines, before its log is read. Docker's start
// returns later than ours, and clients rely on finding those lines at once.
const firstOutput = 250 * time.Millisecond

// ContainerLogs implements apiserver.ContainerBackend. A container's log has the lines of all its runs.
func (s *Store) ContainerLogs(ctx context.Context, id string, o model.LogOptions, each func(model.LogLine) error) error {
	c := s.get(id)
	if c == nil {
		return s.tasks.ContainerLogs(ctx, id, o, each)
	}
	c.mu.Lock()
	end, limits := c.run.done, logLimits(c.rec.HostConfig.LogConfig)
	running, young := c.state == stateRunning, firstOutput-time.Since(c.rec.StartedAt)
	o.Follow = o.Follow && running
	c.mu.Unlock()
	if running && !o.Follow && young > 0 {
		select {
		case <-time.After(min(young, firstOutput)): // the clock may have been set back
		case <-end:
		case <-ctx.Done():
		}
	}
	return s.cfg.Runner.Logs(ctx, id, limits, o, end, each)
}
