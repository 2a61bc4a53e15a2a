package workload

import (
	"net/netip"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/moby/moby/api/types/events"

	"github.com/ovnd/ovnd/dataplane/lan"
	"github.com/ovnd/ovnd/internal/flow/flowlog"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/policy/access"
	"github.com/ovnd/ovnd/internal/policy/allowlist"
	"github.com/ovnd/ovnd/internal/sandbox"
	"github.com/ovnd/ovnd/internal/sandbox/cgroup"
	"github.com/ovnd/ovnd/internal/sandbox/health"
	"github.com/ovnd/ovnd/internal/tcp/clientaddr"
	"github.com/ovnd/ovnd/internal/wakeup"
	"github.com/ovnd/ovnd/node/internal/overlay"
	"github.com/ovnd/ovnd/node/internal/subsystem"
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

// A Task is one run of a command in a sandbox, from the allocation of its addresses until
// its removal. All methods are safe for concurrent use.
type Task struct {
	runner  *Runner
	id      string // of its container
	owner   owner
	spec    *model.Task // nil for ownerCommand; without Files, which must not reach the disk
	bare    bool        // it has no namespaces: see sandbox.Spec
	isTest  bool        // it is the command of `ovnd test`
	created time.Time
	flows   *flowlog.Owner // of its ports, for the flow log
	guard   *allowlist.Guard
	host    *lan.Host
	compose directory.ComposeService // of its container

	// Health checks and published ports use these. They must not wait for the mutex, which
	// is held while they are stopped.
	name         atomic.Pointer[string]
	replaces     atomic.Pointer[string]       // the name of standsFor
	health       atomic.Pointer[health.State] // nil before the first check
	hostAddr     atomic.Pointer[taskAddr]     // where its ports in host mode lead
	netPID       atomic.Int32                 // a process in its network namespace; 0 before the init has connected
	nameWait     atomic.Pointer[nameWait]     // nil: none
	clients      atomic.Pointer[clientSetting]
	view         atomic.Pointer[clientaddr.View]
	keepsClients atomic.Bool                // it has announced ovnd.client-address=keep
	hiddenClient atomic.Pointer[netip.Addr] // the last client that it could not be shown in spite of that
	hasOwn6      procCache[bool]
	udpAddrs     procCache[map[uint16][]netip.Addr] // of its UDP servers, by port

	pause       taskPause
	markPlugged func()

	connected chan struct{} // closed when its init has connected
	plugged   chan struct{} // closed by markPlugged when all its devices are connected too
	healthy   chan struct{} // closed when its health check has succeeded
	unhealthy chan struct{} // closed when its health check has failed for good
	ended     chan struct{} // closed in stateEnded
	removed   chan struct{} // closed by Remove

	leaveMu sync.Mutex // held by beginDelay and sendStop, which take mu

	mu         sync.Mutex
	state      state
	visited    [len(transitions)]bool // the states that it has entered
	membership *overlay.Membership    // changes only for a container: see Runner.LeaveSwarm
	box        sandbox.Spec           // without Name and Interfaces: see sandboxLocked
	command    *sandbox.Task          // nil after the launch
	// pendingProtocols are those on which a ready task does not listen yet: see Task.serveExcept.
	pendingProtocols directory.Protocols
	defaultNetworks  bool // see [types.AttachRequest]
	// foreign is set if the devices are in a namespace that ovnd did not create.
	foreign     bool
	directRoute bool // its networks may lead to the outside themselves: see defaultroute.go
	hasCgroup   bool
	delay       drainDelay
	sentSignal  syscall.Signal // the stop signal that a service's task has got; 0: none
	interfaces  interfaceList
	strays      []string // devices that a restored init has, but not its record; Replug removes them
	ports       []hostPort
	unreserve   func()      // releases its ports in ingress mode; nil: none
	local       localPorts  // of a task without TUN
	ownDevice   bool        // a sidecar has devices in the node's own network namespace
	deadline    *time.Timer // for the init to connect; nil if none is expected
	init        process
	session     *sandbox.Session // nil until the init has connected
	resolver    taskResolver
	checker     *subsystem.Subsystem // runs the health check; nil: not started
	noIPv6      bool                 // its service has turned IPv6 off, by a label
	confining   bool                 // the goroutine of confine was started
	unconfined  error                // why its last attempt has failed
	restored    bool                 // it ran before the node started
	standsFor   *access.Service      // the service whose place a command takes; nil: none
	expelled    string               // why the node has ended it; empty: it has not
	started     time.Time            // of its command; zero before
	exit        sandbox.ExitStatus   // once it has ended
}

func newTask(r *Runner, m *overlay.Membership, box sandbox.Spec, owner owner, spec *model.Task, created time.Time) *Task {
	t := &Task{
		runner: r, membership: m, id: box.ID, owner: owner, spec: spec, bare: box.Bare, isTest: box.Test, created: created, box: box,
		connected: make(chan struct{}), healthy: make(chan struct{}), unhealthy: make(chan struct{}),
		ended: make(chan struct{}), removed: make(chan struct{}), plugged: make(chan struct{}),
	}
	t.markPlugged = sync.OnceFunc(func() { close(t.plugged) })
	t.name.Store(&box.Name)
	if owner == ownerContainer {
		t.compose = directory.ComposeServiceOf(spec.Labels)
	}
	t.flows = &flowlog.Owner{Identity: t.identity, Probes: new(flowlog.Probes)}
	t.host = &lan.Host{Warn: t.warnDrops}
	t.createGuard(box.Hosts)
	t.initClients()
	return t
}

// ID returns the ID of the task's container.
func (t *Task) ID() string { return t.id }

// Name returns the name of the task's container.
func (t *Task) Name() string { return *t.name.Load() }

// User returns the USER[:GROUP] of the task's command; empty: root.
func (t *Task) User() string {
	if t.spec == nil {
		return ""
	}
	return t.spec.User
}

// Ended returns a channel that is closed when the task has ended and left its networks.
func (t *Task) Ended() <-chan struct{} { return t.ended }

func (t *Task) hasEnded() bool { return wakeup.Closed(t.ended) }

// commandExited reports whether the command of an `ovnd run` has ended. Its sandbox may still
// be delivering its last data.
func (t *Task) commandExited() bool {
	if t.owner != ownerCommand {
		return false
	}
	session := t.initSession()
	if t.hasEnded() {
		return true
	}
	return session != nil && wakeup.Closed(session.Exited())
}

// initSession returns the connection to the task's init, or nil before it has connected.
func (t *Task) initSession() *sandbox.Session {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.session
}

// InitPID returns the PID of the task's init, or 0 if it is not connected.
func (t *Task) InitPID() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.session == nil || !t.state.live() {
		return 0
	}
	return t.init.PID
}

// sandboxLocked returns the task's sandbox with the interfaces that its init knows.
func (t *Task) sandboxLocked() sandbox.Spec {
	box := t.box
	box.Name, box.Interfaces = t.Name(), t.interfaces.ofInit().devices()
	return box
}

// publish publishes an event of the task's container.
func (t *Task) publish(action events.Action, attributes map[string]string) {
	c := model.Container{ID: t.id, Name: t.Name()}
	if t.spec != nil {
		c.Image, c.Labels = t.spec.Image, t.spec.Labels
	}
	t.runner.cfg.Events.Publish(model.ContainerEvent(c, action, attributes))
}

// warn logs an error that the task survives. It does nothing if err is nil.
func (t *Task) warn(action string, err error) {
	if err != nil {
		t.runner.log.Warn("a step of a task failed", "task", t.Name(), "step", action, "error", err)
	}
}

// SetLimits changes the limits of a running task. It reports false if the task was started
// without limits, and so has no cgroup.
func (t *Task) SetLimits(limits model.ResourceLimits) (applied bool, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.hasCgroup || !t.state.live() {
		return false, nil
	}
	_, err = t.runner.cfg.Cgroup.Create(t.id, cgroup.Limits(limits))
	return true, err
}
