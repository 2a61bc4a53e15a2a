package workload

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	cerrdefs "github.com/containerd/errdefs"
	"golang.org/x/sync/semaphore"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/sandbox"
	"github.com/ovnd/ovnd/internal/sandbox/cgroup"
	"github.com/ovnd/ovnd/internal/wakeup"
	"github.com/ovnd/ovnd/node/config"
	"github.com/ovnd/ovnd/node/internal/images"
	"github.com/ovnd/ovnd/node/internal/overlay"
	"github.com/ovnd/ovnd/node/internal/proxies"
	"github.com/ovnd/ovnd/node/internal/workload/localhost"
)

// Config has the parts of a node that tasks need.
type Config struct {
	Node    *config.Config
	Folders *config.Folders
	TUN     types.TUNState
	Overlay *overlay.Overlay
	Images  *images.Images
	Proxies *proxies.Proxies
	Cgroup  *cgroup.Group
	Events  *model.EventLog
}

// A Swarm tells a runner what the managers want. The runner asks it only after Join, for services and for `ovnd test`.
type Swarm interface {
	// HasTask reports whether the swarm has assigned a task to this node.
	HasTask(taskID string) bool
	// WantsRunning reports whether the managers want a task to run on this node now.
	WantsRunning(taskID string) bool
	// WatchRunning calls changed with the swarm's running tasks, at once and after each change, until ctx ends.
	WatchRunning(ctx context.Context, changed func(model.RunningTasks))
}

// A Runner holds the tasks of this node. It implements sandbox.Handler.
//
// Lock order: slotMu, then slotVolumes.mu, then Runner.mu, then Task.mu, then claims.mu or remnants.mu.
type Runner struct {
	cfg     Config
	swarm   Swarm
	log     *slog.Logger
	files   recordFiles
	server  *sandbox.Server // nil before Listen
	claims  *claims
	dropped dropWarnings
	// localhost has the published ports under `ovnd test`; nil: they listen on the machine.
	localhost *localhost.Ports
	// starting limits the tasks that are being started: see waitTurn.
	starting *semaphore.Weighted
	backup   atomic.Pointer[backupRun] // nil: none pauses tasks
	noIPv6   atomic.Bool
	remnants remnants

	slotVolumes slotVolumes

	slotMu sync.Mutex // held while a task takes its slot

	mu         sync.Mutex
	membership *overlay.Membership // nil: in no swarm
	joined     chan struct{}       // closed by Join, replaced by Leave
	byID       map[string]*Task
	byTaskID   map[string]*Task // tasks of services, by the swarm's ID
}

// New returns a runner without tasks. Join restores those of an earlier run.
func New(cfg Config, swarm Swarm) (*Runner, error) {
	r := &Runner{
		cfg: cfg, swarm: swarm, log: cfg.Node.Log, files: recordFiles{dir: statedir.Sandboxes.In(cfg.Folders.RunDir)},
		starting: semaphore.NewWeighted(startSlots()), joined: make(chan struct{}),
		byID: make(map[string]*Task), byTaskID: make(map[string]*Task), claims: newClaims(),
		remnants:    remnants{byInit: make(map[process]*model.Task)},
		slotVolumes: slotVolumes{chosen: make(map[string][]model.TaskMount)},
	}
	r.noIPv6.Store(cfg.Node.NoIPv6)
	if cfg.Node.Test.Isolated {
		r.localhost = localhost.New(r.log)
	}
	if err := os.MkdirAll(r.files.logDir(), 0o700); err != nil {
		return nil, fmt.Errorf("state directory: %w", err)
	}
	return r, nil
}

// Listen opens the socket to which inits connect. The caller runs the server.
func (r *Runner) Listen() (_ *sandbox.Server, err error) {
	r.server, err = sandbox.NewServer(r.cfg.Folders.SandboxSocket, r, r.log)
	return r.server, err
}

// Membership returns the swarm that the node is in, or overlay.ErrNoSwarm.
func (r *Runner) Membership() (*overlay.Membership, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.membership == nil {
		return nil, overlay.ErrNoSwarm
	}
	return r.membership, nil
}

// WaitJoined waits until the node is in a swarm and has restored its earlier tasks.
// SwarmKit asks for them as soon as it starts.
func (r *Runner) WaitJoined(ctx context.Context) error {
	r.mu.Lock()
	joined := r.joined
	r.mu.Unlock()
	if wakeup.Closed(joined) {
		return nil
	}
	select {
	case <-joined:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Leave ends all tasks, because the data plane is about to stop. No task can be prepared
// until the next Join.
func (r *Runner) Leave() {
	r.dropMembership()
	for _, t := range r.all() {
		t.evict(leftSwarm)
	}
}

// leftSwarm is the reason for the end of tasks in Leave.
const leftSwarm = "the node left its swarm"

func (r *Runner) dropMembership() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.membership != nil {
		r.membership, r.joined = nil, make(chan struct{})
	}
}

// Task returns the task with this container ID, or nil.
func (r *Runner) Task(id string) *Task {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.byID[id]
}

// all returns the tasks, including those that have ended.
func (r *Runner) all() []*Task {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Collect(maps.Values(r.byID))
}

// Named returns the task that has this name, or nil. The command of `ovnd test` does not count.
func (r *Runner) Named(name string) *Task {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.namedLocked(name, false)
}

// namedLocked finds either the command of `ovnd test` or another task: the command leaves its name to containers.
func (r *Runner) namedLocked(name string, isTest bool) *Task {
	for _, t := range r.byID {
		if t.Name() == name && t.isTest == isTest && !t.commandExited() {
			return t
		}
	}
	return nil
}

// reserve registers a new task, whose ID and name must be free.
func (r *Runner) reserve(id string, box sandbox.Spec, owner owner, spec *model.Task) (*Task, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.membership == nil {
		return nil, overlay.ErrNoSwarm
	}
	if r.byID[id] != nil {
		return nil, cerrdefs.ErrConflict.WithMessage(fmt.Sprintf("sandbox %s exists already", id))
	}
	if other := r.namedLocked(box.Name, box.Test); other != nil {
		return nil, cerrdefs.ErrConflict.WithMessage(fmt.Sprintf("Conflict. The name %q is already in use by sandbox %s: choose another with --name", box.Name, other.id[:12]))
	}
	box.ID, box.NodeSocket, box.Token = id, r.cfg.Folders.SandboxSocket, model.NewID()
	t := newTask(r, r.membership, box, owner, spec, time.Now())
	r.addLocked(t)
	return t, nil
}

func (r *Runner) addLocked(t *Task) {
	r.byID[t.id] = t
	if t.owner == ownerService {
		r.byTaskID[t.spec.ID] = t
	}
}

// forget takes a task out of the table.
func (r *Runner) forget(t *Task) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.byID, t.id)
	if t.owner == ownerService {
		delete(r.byTaskID, t.spec.ID)
	}
}

// Attach implements sandbox.Handler. An init presents its devices when it starts, and again
// after a restart of the node.
func (r *Runner) Attach(ctx context.Context, a sandbox.Attachment) error {
	t := r.Task(a.ID)
	if t == nil {
		r.remnants.addUnknown(processOf(a.PID))
		return errReleased
	}
	if err := t.connectInit(a); err != nil {
		return err
	}
	if t.isTest {
		go r.serveTest(t)
	}
	if t.opensMeshPorts() {
		backoff.Sleep(ctx, announceTime) // the init starts the command when this call returns
	}
	return nil
}

// Detach implements sandbox.Handler: the init has ended, and with it the task.
func (r *Runner) Detach(id string) {
	if t := r.Task(id); t != nil {
		t.awaitDelayed()
		t.end()
	}
}

// Owns reports whether a task has the address of this attachment.
func (r *Runner) Owns(attachmentID string) bool { return r.holder(attachmentID) != nil }

// Lost ends the task that had this attachment, because the swarm may give the address to
// another one now.
func (r *Runner) Lost(attachmentID string) { r.Expel(attachmentID, "the swarm took its address away") }

// Expel is like Lost, and tells the task's user the reason.
func (r *Runner) Expel(attachmentID, reason string) {
	if t := r.holder(attachmentID); t != nil { // otherwise this node has released it
		r.log.Warn("ending a sandbox that has lost its address", "sandbox", t.id[:12], "reason", reason)
		t.evict(reason)
	}
}

func (r *Runner) holder(attachmentID string) *Task {
	for _, t := range r.all() {
		if slices.Contains(t.attachmentIDs(), attachmentID) {
			return t
		}
	}
	return nil
}

// Running counts the tasks whose interfaces the data plane serves.
func (r *Runner) Running() (n int) {
	for _, t := range r.all() {
		t.mu.Lock()
		if t.net.interfaces.connected() {
			n++
		}
		t.mu.Unlock()
	}
	return n
}

// VolumeUsers returns the container IDs of the services' tasks that use each volume.
func (r *Runner) VolumeUsers() map[string][]string {
	users := make(map[string][]string)
	for _, t := range r.all() {
		if t.owner != ownerService {
			continue
		}
		for _, name := range t.mounts.names {
			users[name] = append(users[name], t.id)
		}
	}
	return users
}
