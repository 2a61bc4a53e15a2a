package workload

import (
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/moby/moby/api/types/events"

	"github.com/ovnd/ovnd/internal/flow/flowlog"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/wakeup"
)

// An owner decides when a task starts and stops, and what happens after its end.
type owner uint8

const (
	// ownerCommand is `ovnd run`, or another engine. It starts the init itself, and the task
	// is removed as soon as it ends.
	ownerCommand owner = iota
	// ownerService is the swarm. The task gets traffic only while it is ready. Its files and
	// log remain until the swarm removes it.
	ownerService
	// ownerContainer is a container of Docker's clients, which keeps files and log for its
	// next task.
	ownerContainer
)

// A taskInfo is what all parts of a task know: who the task is, whether it has ended, and where it reports. It takes no
// lock.
type taskInfo struct {
	id      string // of its container
	owner   owner
	spec    *model.Task // nil for ownerCommand; without Files, which must not reach the disk
	bare    bool        // it has no namespaces: see sandbox.Spec
	isTest  bool        // it is the command of `ovnd test`
	created time.Time
	compose directory.ComposeService // of its container
	log     *slog.Logger
	events  *model.EventLog

	name     atomic.Pointer[string]
	replaces atomic.Pointer[string] // the name of taskNetwork.standsFor
	ended    chan struct{}          // closed in stateEnded
}

// ID returns the ID of the task's container.
func (t *taskInfo) ID() string { return t.id }

// Name returns the name of the task's container.
func (t *taskInfo) Name() string { return *t.name.Load() }

// User returns the USER[:GROUP] of the task's command; empty: root.
func (t *taskInfo) User() string {
	if t.spec == nil {
		return ""
	}
	return t.spec.User
}

// Ended returns a channel that is closed when the task has ended and left its networks.
func (t *taskInfo) Ended() <-chan struct{} { return t.ended }

func (t *taskInfo) hasEnded() bool { return wakeup.Closed(t.ended) }

// publish publishes an event of the task's container.
func (t *taskInfo) publish(action events.Action, attributes map[string]string) {
	c := model.Container{ID: t.id, Name: t.Name()}
	if t.spec != nil {
		c.Image, c.Labels = t.spec.Image, t.spec.Labels
	}
	t.events.Publish(model.ContainerEvent(c, action, attributes))
}

// warn logs an error that the task survives. It does nothing if err is nil.
func (t *taskInfo) warn(action string, err error) {
	if err != nil {
		t.log.Warn("a step of a task failed", "task", t.Name(), "step", action, "error", err)
	}
}

func (t *taskInfo) isSidecar() bool { return t.spec != nil && t.spec.Command == model.ImageSidecar }

// identity returns the task's name in the flow log.
func (t *taskInfo) identity() flowlog.Identity {
	if t.owner == ownerService {
		return flowlog.ServiceIdentity(t.spec.ServiceName)
	}
	id := flowlog.ComposeIdentity(t.Name(), t.compose)
	if service := t.replaces.Load(); service != nil {
		id.Source = flowlog.ServiceIdentity(*service).Source
	}
	return id
}
