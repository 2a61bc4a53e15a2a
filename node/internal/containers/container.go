package containers

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/events"
	"github.com/moby/moby/api/types/network"

	"github.com/ovnd/ovnd/internal/disk/atomicfile"
	"github.com/ovnd/ovnd/internal/disk/jsonfile"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/node/internal/workload"
)

// A record is the part of a container that is saved in the state directory. Containers of
// earlier versions depend on its format. What its pointers, maps and slices refer to never
// changes: a change replaces them, so that copies can be read without a lock.
type record struct {
	ID, Name   string
	Created    time.Time
	Image      string // as the client named it
	ImageID    string
	Manifest   string // digest of the image in the store, even if it has no name
	Config     *container.Config
	HostConfig *container.HostConfig
	Networks   map[string]*network.EndpointSettings // as requested, by name
	Mounts     []mountRecord
	Ports      []model.ContainerPort // published while it runs
	// DirectRoute is set if its networks lead to the outside themselves. Containers of 0.7 and older have a further
	// interface for that.
	DirectRoute bool `json:",omitempty"`
	// ChangesIDs is set if setuid has an effect with one user ID. In containers of 0.7 and older it has none.
	ChangesIDs bool `json:",omitempty"`

	RestartCount          int
	StartedAt, FinishedAt time.Time
	Exit                  model.ExitStatus
	Stopped               bool // by a user: do not restart it
	Up                    bool // it was running or about to restart when the record was saved

	// The next run of the node completes a start or a stop that was in progress.
	Starting bool               `json:",omitempty"`
	Stopping *model.StopOptions `json:",omitempty"`
}

// A mountRecord is a mount in the form for API clients and in the form for tasks.
type mountRecord struct {
	container.MountPoint
	Task      model.TaskMount
	Anonymous bool // a volume without a name: it may be removed with the container
}

// A Container has a configuration, files and a log, from its creation until its removal. Each
// start runs a new task with the container's ID.
type Container struct {
	store        *Store
	id           string
	console      *console
	removed      chan struct{} // closed when it is removed
	releasePorts func()        // lets fallback ports have the numbers that it publishes
	hasChosen    atomic.Bool   // it runs, or its start has passed chooseTmpfs

	op sync.Mutex // one start, removal or change of networks at a time

	mu       sync.Mutex
	rec      record
	state    state
	removal  removal
	task     *workload.Task // in stateRunning
	starting chan struct{}  // in stateStarting and stateRestarting: closed when it leaves them
	timer    *time.Timer    // in stateRestartPlanned; nil if the node is about to resume it
	attempts int            // restarts by the policy since the last long run
	restarts int            // by clients, in progress: --rm does not apply meanwhile
	adopted  chan struct{}  // closed when the state of a restored task is known; nil without one
	run      *run           // the current or next one
}

// A run is the time from a container's start until its end.
type run struct {
	done chan struct{}
	exit model.ExitStatus // valid once done is closed
}

func newRun() *run { return &run{done: make(chan struct{})} }

func (r *run) wait(ctx context.Context) (model.ExitStatus, error) {
	select {
	case <-r.done:
		return r.exit, nil
	case <-ctx.Done():
		return model.ExitStatus{}, context.Cause(ctx)
	}
}

// snapshot returns a copy of the container's record, and its task if it runs.
func (c *Container) snapshot() (*record, *workload.Task) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return new(c.rec), c.task
}

// record returns a copy of the container's record.
func (c *Container) record() *record {
	rec, _ := c.snapshot()
	return rec
}

// saveLocked writes the record for a change of state, which goes on if the disk fails.
func (c *Container) saveLocked() {
	if err := c.commitLocked(); err != nil {
		c.store.log.Warn("cannot save the record of a container", "container", c.rec.Name, "error", err)
	}
}

// commitLocked writes the record for a client's change of the settings.
func (c *Container) commitLocked() error {
	if c.removal == removalDone {
		return nil
	}
	if err := jsonfile.Update(c.store.recordFile(c.id), &c.rec, atomicfile.Forever); err != nil {
		return fmt.Errorf("container %s has changed, but the change is not saved yet, and is lost if the node restarts before a retry succeeds: %w", c.rec.Name, err)
	}
	return nil
}

func (c *Container) publish(action events.Action, attributes map[string]string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.publishLocked(action, attributes)
}

func (c *Container) publishLocked(action events.Action, attributes map[string]string) {
	d := model.Container{ID: c.id, Name: c.rec.Name, Image: c.rec.Image, Labels: c.rec.Config.Labels}
	c.store.cfg.Events.Publish(model.ContainerEvent(d, action, attributes))
}

// warn logs an error that the container survives. It does nothing if err is nil.
func (c *Container) warn(action string, err error) {
	if err != nil {
		c.store.log.Warn("a step of a container failed", "container", c.record().Name, "step", action, "error", err)
	}
}
