package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"runtime"
	"time"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/events"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cluster"
	"github.com/ovnd/ovnd/node/config"
	"github.com/ovnd/ovnd/node/images"
	"github.com/ovnd/ovnd/node/internal/randomid"
	"github.com/ovnd/ovnd/node/overlay"
	"github.com/ovnd/ovnd/node/proxies"
	"github.com/ovnd/ovnd/sandbox"
	"github.com/ovnd/ovnd/sandbox/cgroup"
)

const (
	// killTimeout is how long a sandbox may take to end after SIGKILL.
	killTimeout = 5 * time.Second
	// taskConnectTimeout is how long the init of a new task may take to connect. It is
	// longer than sandbox.Start takes at most, whose error says more.
	taskConnectTimeout = 90 * time.Second
	// turnTimeout is how long a task that starts slowly keeps others waiting.
	turnTimeout = 10 * time.Second
	// claimTimeout is how long after a restart the swarm may take to assign a
	// restored task again. Afterwards the task is removed.
	claimTimeout = time.Minute

	// orphanTimeout is how long a task lives without its node: long enough for an
	// upgrade or a slow restart. Meanwhile nothing answers at its address, which the
	// swarm gives to no other task before this node has reported the end of this one.
	orphanTimeout = 5 * time.Minute
)

var errUnknownTask = cerrdefs.ErrNotFound.WithMessage("this node knows no such task: it ended with the node")

// A taskRunner runs the tasks of services. It implements cluster.TaskRunner.
type taskRunner struct {
	log       *slog.Logger
	sandboxes *sandboxes
	proxies   *proxies.Proxies
	images    *images.Images
	cgroup    *cgroup.Group
	hostname  string
	private   func() []string // folders that tasks must not see, inner ones first
	tun       types.TUNState
	// services are those whose applications run beside the node, with the port of
	// 127.0.0.1 where each listens; 0: the service's.
	services map[string]uint16
	// starting has an element for each task that is being started. The limit leaves
	// processors to the data path.
	starting chan struct{}
}

// maxStarting returns how many tasks may start at a time: one for two processors.
func maxStarting() int { return max(1, runtime.NumCPU()/2) }

var _ cluster.TaskRunner = (*taskRunner)(nil)

// find returns the sandbox of a task.
func (t *taskRunner) find(taskID string) (*sandboxState, error) {
	t.sandboxes.mu.Lock()
	defer t.sandboxes.mu.Unlock()
	st := t.sandboxes.taskLocked(taskID)
	if st == nil {
		return nil, errUnknownTask
	}
	return st, nil
}

// restoreLocked takes back a task of an earlier run. The mutex of sandboxes is
// held.
func (t *taskRunner) restoreLocked(st *sandboxState) {
	t.images.Restore(st.Spec.ID, &st.Task.Task)
	if !st.ended() {
		// Limits end with the controllers, which the unit switches off between two runs.
		if _, err := t.cgroup.Create(st.Spec.ID, cgroup.Limits(st.Task.Task.Limits)); err != nil {
			t.log.Warn("the limits of a task are not enforced any more", "task", st.Spec.Name, "error", err)
		}
	}
	t.claimLater(st)
	if st.ended() {
		return
	}
	if st.Spec.Bare {
		if _, err := t.proxies.TasksAt(); err != nil {
			t.log.Error("a task without TUN has lost its proxy, and with it its networks", "task", st.Spec.Name, "error", err)
		}
	}
	if st.Spec.HostNetwork {
		return
	}
	st.task.hostModeAddr.Store(st.hostModeAddr())
	t.restorePortsLocked(st)
}

// claimLater removes a restored task unless the swarm assigns it again: then it
// was taken away while the node was down.
func (t *taskRunner) claimLater(st *sandboxState) {
	time.AfterFunc(claimTimeout, func() {
		t.sandboxes.mu.Lock()
		kept := t.sandboxes.byID[st.Spec.ID] == st
		t.sandboxes.mu.Unlock()
		if !kept || t.sandboxes.hasTask(st.Task.Task.ID) {
			return
		}
		t.log.Info("removing task: no longer in the swarm", "task", st.Spec.Name)
		if err := t.RemoveTask(context.Background(), st.Task.Task.ID); err != nil {
			t.log.Warn("cannot remove a task", "task", st.Spec.Name, "error", err)
		}
	})
}

// PrepareTask implements cluster.TaskRunner.
func (t *taskRunner) PrepareTask(ctx context.Context, task *cluster.Task) error {
	if err := t.sandboxes.waitJoined(ctx); err != nil {
		return err
	}
	_, err := t.find(task.ID)
	if err == nil || task.Restored {
		return err
	}
	spec, cmd, err := t.prepare(task)
	if err != nil {
		return err
	}
	id := randomid.New()
	if images.RunsImage(task) {
		if err := t.prepareImage(ctx, id, task, &cmd); err != nil {
			return err
		}
	}
	if cmd.Cgroup, err = t.cgroup.Create(id, cgroup.Limits(task.Limits)); err != nil {
		t.images.RemoveFiles(id)
		return err
	}
	cmd.Log = t.sandboxes.files.logConfig(id, task.Log)
	rec := &taskRecord{Task: *task, Command: cmd}
	rec.Task.Files = nil
	st, m, err := t.sandboxes.reserve(id, record{Spec: spec, Task: rec})
	if err != nil {
		t.images.RemoveFiles(id)
		return errors.Join(err, t.cgroup.Remove(id))
	}
	if err := t.attachNetworks(ctx, m, st); err != nil {
		t.sandboxes.Detach(id)
		return errors.Join(err, t.remove(st))
	}
	t.sandboxes.announce(st, events.ActionCreate, nil)
	return nil
}

// prepare returns what to run for a task, and the sandbox to run it in. It
// refuses a task that this node cannot run.
func (t *taskRunner) prepare(task *cluster.Task) (spec sandbox.Spec, cmd sandbox.Task, err error) {
	if cmd, err = t.command(task); err != nil {
		return spec, cmd, err
	}
	m, err := t.sandboxes.inSwarm()
	if err != nil {
		return spec, cmd, err
	}
	if spec, err = taskSpec(task, m.HostAddr()); err != nil {
		return spec, cmd, err
	}
	if images.RunsImage(task) {
		if err := t.checkContainers(); err != nil {
			return spec, cmd, err
		}
	}
	sandboxed := t.tun.Sandboxes || images.RunsImage(task)
	if task.HostNetwork && sandboxed {
		spec.HostNetwork = true
		if spec.Hostname == "" {
			spec.Hostname, _ = os.Hostname() // if it is unknown, the container's ID
		}
		if spec.ResolvConf, err = machineNames(overlay.ResolvConfPath, task); err != nil {
			return spec, cmd, err
		}
	}
	reason := t.tun.Reason
	if spec.Bare = !sandboxed; task.Command == images.Sidecar {
		if err := t.checkSidecar(task); err != nil {
			return spec, cmd, err
		}
		spec.Bare, spec.HostNetwork, reason = true, false, "a sidecar's application runs outside of the node's control"
	}
	if !spec.Bare {
		return spec, cmd, nil
	}
	cmd.Mounts = nil // only paths mounted on themselves are accepted
	return spec, cmd, checkWithoutTUN(task, reason)
}

// checkContainers returns an error if this node cannot run container images.
func (t *taskRunner) checkContainers() error {
	if t.tun.NoContainers == "" {
		return nil
	}
	return fmt.Errorf("node %s cannot run container images: %s. To use other nodes: --constraint engine.labels.%s==true", t.hostname, t.tun.NoContainers, config.LabelContainers)
}

// attachNetworks gives a task its ports and interfaces.
func (t *taskRunner) attachNetworks(ctx context.Context, m *overlay.Membership, st *sandboxState) error {
	if st.Spec.HostNetwork {
		return nil // its ports are the machine's
	}
	if st.Spec.Bare {
		if err := t.prepareWithoutTUN(st); err != nil {
			return err
		}
	}
	if err := t.reservePorts(ctx, m, st); err != nil {
		return err
	}
	for _, nw := range st.Task.Task.Networks {
		if err := t.sandboxes.addInterface(m, st, taskAttachment(&st.Task.Task, nw)); err != nil {
			return err
		}
	}
	return t.sandboxes.complete(m, st)
}

// StartTask implements cluster.TaskRunner.
func (t *taskRunner) StartTask(ctx context.Context, taskID string) error {
	st, err := t.find(taskID)
	if err != nil {
		return err
	}
	if ok, err := t.launchAndWait(ctx, st); !ok {
		return err
	}
	t.sandboxes.announce(st, events.ActionStart, nil)
	return t.publishWhenReady(ctx, st)
}

// waitTurn waits while too many other tasks are being started. Call done when this one
// runs; after turnTimeout others no longer wait for it.
func (t *taskRunner) waitTurn(ctx context.Context) (done func(), err error) {
	select {
	case t.starting <- struct{}{}:
		next := time.AfterFunc(turnTimeout, func() { <-t.starting })
		return func() {
			if next.Stop() {
				<-t.starting
			}
		}, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// launchAndWait starts the task's init and returns as waitStarted does.
func (t *taskRunner) launchAndWait(ctx context.Context, st *sandboxState) (ok bool, err error) {
	done, err := t.waitTurn(ctx)
	if err != nil {
		return false, err
	}
	defer done()
	if err := t.launch(ctx, st); err != nil {
		return false, err
	}
	return t.waitStarted(ctx, st)
}

// waitStarted waits until the task's command runs. If it has ended already, ok
// is false and err says how.
func (t *taskRunner) waitStarted(ctx context.Context, st *sandboxState) (ok bool, err error) {
	select {
	case <-st.task.attached:
	case <-st.task.gone:
		return false, t.exitOf(st).Err()
	case <-ctx.Done():
		return false, ctx.Err()
	}
	select {
	case <-st.session.Started():
		return true, nil
	case <-st.task.gone:
		return false, t.exitOf(st).Err()
	case <-ctx.Done():
		return false, ctx.Err()
	}
}

// launch starts the task's init, once.
func (t *taskRunner) launch(ctx context.Context, st *sandboxState) error {
	cmd, spec, err := t.beginLaunch(st)
	if err != nil || cmd == nil {
		return err
	}
	cmd.Private = t.private() // as late as possible: another node may have just started
	// Not under the lock: creating namespaces takes a while.
	_, err = sandbox.Start(ctx, spec, *cmd)
	// A machine that is too slow may still allow a device: the swarm replaces the task.
	slow := errors.Is(err, os.ErrDeadlineExceeded) || ctx.Err() != nil
	if err != nil && !slow && spec.Bare && len(spec.Interfaces) > 0 {
		t.log.Warn("an application beside this node gets no device: its ports are reached at 127.0.0.1", "task", st.Spec.Name, "error", err)
		t.withoutDevice(st)
		spec.Interfaces = nil
		_, err = sandbox.Start(ctx, spec, *cmd)
	}
	if err != nil {
		t.sandboxes.mu.Lock()
		defer t.sandboxes.mu.Unlock()
		st.stopDeadline()
	}
	return err
}

// beginLaunch records that the task's init starts, and waits for its connection
// from then on. It returns what to start; nil: nothing.
func (t *taskRunner) beginLaunch(st *sandboxState) (*sandbox.Task, sandbox.Spec, error) {
	t.sandboxes.mu.Lock()
	defer t.sandboxes.mu.Unlock()
	if st.Task.Launched || st.ended() {
		return nil, sandbox.Spec{}, nil
	}
	st.Task.Launched = true
	if err := t.sandboxes.files.save(&st.record); err != nil {
		return nil, sandbox.Spec{}, err
	}
	t.sandboxes.expectLocked(st, taskConnectTimeout)
	cmd, spec := st.Task.Command, st.fullSpec()
	st.Task.Command = sandbox.Task{}
	if spec.Bare && !st.Task.Device {
		spec.Interfaces = nil // this process has them
	}
	return &cmd, spec, nil
}

// publishWhenReady waits until the task is healthy, if it has a health check, and
// then lets the other nodes send to it.
func (t *taskRunner) publishWhenReady(ctx context.Context, st *sandboxState) error {
	if err := t.waitHealthy(ctx, st); err != nil {
		return err
	}
	t.sandboxes.mu.Lock()
	defer t.sandboxes.mu.Unlock()
	if st.ended() || t.sandboxes.member == nil {
		return nil
	}
	_, started := st.session.Command()
	st.Task.Ready, st.Task.Started = true, started
	for _, in := range st.attachments() {
		if err := t.sandboxes.member.AddEndpoint(in.NetworkID, t.sandboxes.endpointLocked(st, in)); err != nil {
			return fmt.Errorf("announce the task: %w", err)
		}
	}
	return t.sandboxes.files.save(&st.record)
}

// WaitTask implements cluster.TaskRunner. It starts the health check of a
// restored task, for which StartTask is not called. It returns only when the
// task's last data is delivered, because the swarm reuses the address then.
func (t *taskRunner) WaitTask(ctx context.Context, taskID string) (cluster.TaskExit, error) {
	st, err := t.find(taskID)
	if err != nil {
		return cluster.TaskExit{}, err
	}
	if ok, _ := t.waitStarted(ctx, st); ok { // the exit status follows below
		t.watchHealth(st)
		select {
		case <-st.session.Exited():
			t.withdraw(st)
		case <-st.task.gone:
		case <-st.task.unhealthy:
		case <-ctx.Done():
		}
	}
	select {
	case <-st.task.gone:
		return t.exitOf(st), nil
	case <-st.task.unhealthy:
		return cluster.TaskExit{}, cluster.ErrUnhealthy
	case <-ctx.Done():
		return cluster.TaskExit{}, ctx.Err()
	}
}

func (t *taskRunner) exitOf(st *sandboxState) cluster.TaskExit {
	killed := t.cgroup.OOMKilled(st.Spec.ID)
	t.sandboxes.mu.Lock()
	defer t.sandboxes.mu.Unlock()
	e := st.Task.Exit
	return cluster.TaskExit{Code: e.Code, Error: e.Error, FinishedAt: e.FinishedAt, OOMKilled: killed}
}

// TaskStatus implements cluster.TaskRunner.
func (t *taskRunner) TaskStatus(taskID string) (cluster.TaskStatus, bool) {
	t.sandboxes.mu.Lock()
	defer t.sandboxes.mu.Unlock()
	st := t.sandboxes.taskLocked(taskID)
	if st == nil {
		return cluster.TaskStatus{}, false
	}
	status := cluster.TaskStatus{ContainerID: st.Spec.ID}
	if st.session != nil {
		status.PID, _ = st.session.Command()
	}
	if e := st.Task.Exit; e != nil {
		status.ExitCode, status.PID = e.Code, 0
	}
	status.Ports = st.openHostPorts()
	return status, true
}

// TaskLogs implements cluster.TaskRunner.
func (t *taskRunner) TaskLogs(ctx context.Context, taskID string, o cluster.LogOptions, each func(cluster.LogMessage) error) error {
	st, err := t.find(taskID)
	if err != nil {
		return err
	}
	return t.logs(ctx, st, o, each)
}

// logs reads the log of a task. With Follow it returns when the task has ended.
func (t *taskRunner) logs(ctx context.Context, st *sandboxState, o cluster.LogOptions, each func(cluster.LogMessage) error) error {
	opts := sandbox.LogOptions{Follow: o.Follow, Since: o.Since, Until: o.Until, Tail: o.Tail, Stdout: o.Stdout, Stderr: o.Stderr, End: st.task.gone}
	return sandbox.ReadLogs(ctx, t.sandboxes.files.logConfig(st.Spec.ID, st.Task.Task.Log), opts, func(l sandbox.LogLine) error {
		return each(cluster.LogMessage{Time: l.Time, Stderr: l.Stream == sandbox.Stderr, Data: l.Data})
	})
}
