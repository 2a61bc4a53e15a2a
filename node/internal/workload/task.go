package workload

import (
	"sync"
	"time"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/sandbox"
	"github.com/ovnd/ovnd/internal/sandbox/cgroup"
	"github.com/ovnd/ovnd/internal/wakeup"
	"github.com/ovnd/ovnd/node/internal/overlay"
)

// A Task is one run of a command in a sandbox, from the allocation of its addresses until its removal. It has a state,
// and calls its parts in the right order and under the right lock. All methods are safe for concurrent use.
//
// Lock order: mounts.starting, then leaveMu, then pause.mu, then mu.
type Task struct {
	*taskInfo
	runner *Runner

	// The switch, the health check and the published ports use these parts. They must not wait for mu, which is held
	// while they are stopped.
	ns     *namespace
	target *portTarget
	health *taskHealth
	mounts *taskMounts
	pause  *taskPause

	connected chan struct{} // closed when its init has connected
	removed   chan struct{} // closed by Remove

	leaveMu sync.Mutex // held by beginDelay and sendStop

	mu          sync.Mutex
	state       state
	wasAdmitted bool // it has entered stateAdmitted
	proc        taskProcess
	net         taskNetwork
	ports       hostPorts
	delay       drainDelay
	confinement confinement
}

func newTask(r *Runner, m *overlay.Membership, box sandbox.Spec, owner owner, spec *model.Task, created time.Time) *Task {
	info := &taskInfo{
		id: box.ID, owner: owner, spec: spec, bare: box.Bare, isTest: box.Test, created: created,
		log: r.log, events: r.cfg.Events, ended: make(chan struct{}),
	}
	info.name.Store(&box.Name)
	if owner == ownerContainer {
		info.compose = directory.ComposeServiceOf(spec.Labels)
	}
	ns := newNamespace(info, box.Hosts, r.cfg.Overlay.Flows, r.files.lookupFile(box.ID), &r.dropped)
	t := &Task{
		taskInfo: info, runner: r, ns: ns, target: newPortTarget(info, ns), mounts: newMounts(info, &r.cfg.Images.Volumes),
		health:    &taskHealth{info: info, overlay: r.cfg.Overlay, healthy: make(chan struct{}), unhealthy: make(chan struct{})},
		connected: make(chan struct{}), removed: make(chan struct{}),
	}
	t.pause = &taskPause{info: info, liveInit: t.liveInit, save: t.save}
	t.net = taskNetwork{
		info: info, state: &t.state, proc: &t.proc, ns: ns, target: t.target, save: t.saveLocked, watchQueries: t.health.watchQueries,
		overlay: r.cfg.Overlay, claims: r.claims, nodeNoIPv6: &r.noIPv6, vethOnly: !r.cfg.TUN.Sandboxes, membership: m, box: box,
	}
	t.ports = hostPorts{info: info, net: &t.net, localhost: r.localhost, addrs: t.networkAddrs}
	return t
}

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
	return t.proc.session
}

// InitPID returns the PID of the task's init, or 0 if it is not connected.
func (t *Task) InitPID() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.proc.session == nil || !t.state.live() {
		return 0
	}
	return t.proc.init.PID
}

// SetLimits changes the limits of a running task. It reports false if the task was started
// without limits, and so has no cgroup.
func (t *Task) SetLimits(limits model.ResourceLimits) (applied bool, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.proc.hasCgroup || !t.state.live() {
		return false, nil
	}
	_, err = t.runner.cfg.Cgroup.Create(t.id, cgroup.Limits(limits))
	return true, err
}
