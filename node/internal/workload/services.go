package workload

import (
	"context"
	"errors"
	"slices"
	"time"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/events"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/cluster"
	"github.com/ovnd/ovnd/internal/label"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/policy"
)

// claimTimeout is how long after a restart the swarm may take to assign a restored task
// again. Afterwards the task is stopped and removed.
const claimTimeout = time.Minute

var errUnknownTask = cerrdefs.ErrNotFound.WithMessage("the task ended while its node was down")

// Services runs the tasks that the swarm assigns. It implements cluster.TaskRunner.
type Services struct{ runner *Runner }

var _ cluster.TaskRunner = Services{}

// Services returns the runner as the swarm uses it.
func (r *Runner) Services() Services { return Services{r} }

// find returns the task with this ID of the swarm, or nil.
func (s Services) find(taskID string) *Task {
	s.runner.mu.Lock()
	defer s.runner.mu.Unlock()
	return s.runner.byTaskID[taskID]
}

// PrepareTask implements cluster.TaskRunner.
func (s Services) PrepareTask(ctx context.Context, spec *model.Task) error {
	if err := s.runner.WaitJoined(ctx); err != nil {
		return err
	}
	switch t := s.find(spec.ID); {
	case t != nil:
		t.mu.Lock()
		t.net.learnSpecVersion(spec.SpecVersion)
		t.mu.Unlock()
		return t.checkSlot(ctx)
	case spec.Restored:
		return errUnknownTask
	}
	if err := s.runner.awaitRules(ctx, spec); err != nil {
		return err
	}
	t, err := s.runner.Prepare(ctx, serviceRequest(spec))
	if err != nil {
		return s.runner.blameShortage(ctx, err)
	}
	t.followLabels()
	t.publish(events.ActionCreate, nil)
	s.runner.awaitSlotHosts(ctx, spec)
	return t.checkSlot(ctx)
}

// serviceRequest returns the request for a service's task, whose addresses the swarm has
// chosen.
func serviceRequest(spec *model.Task) Request {
	req := Request{ID: model.NewID(), Spec: spec}
	networks := slices.Clone(spec.Networks)
	if len(networks) > 1 && networks[0].Network.Ingress && leadsOut(&networks[1].Network) {
		networks = append(networks[1:], networks[0]) // programs expect their default route on eth0
	}
	for _, nw := range networks {
		b := &serviceBinding{ID: spec.ServiceID, Name: spec.ServiceName, VIP: nw.VIP, Aliases: nw.Aliases, Way: spec.Way}
		b.Balance = label.Balance.Of(spec.ServiceLabels)
		b.StableSlots = label.StableSlots.Of(spec.ServiceLabels)
		if nw.Network.Ingress {
			b.Ports = ingressPorts(spec)
		}
		att := model.Attachment{TaskID: spec.ID, Network: nw.Network, Addrs: nw.Addrs}
		req.Networks = append(req.Networks, Network{assigned: &attachment{Attachment: att, Service: b}})
	}
	for _, p := range spec.Ports {
		if p.HostMode {
			req.Ports = append(req.Ports, Port{Protocol: p.Protocol, Target: p.Target, First: p.Published, Last: p.Published, HostIP: p.HostIP})
		}
	}
	return req
}

// StartTask implements cluster.TaskRunner. The other nodes send to the task once it is healthy.
func (s Services) StartTask(ctx context.Context, taskID string) error {
	t := s.find(taskID)
	if t == nil {
		return errUnknownTask
	}
	if err := t.takeSlot(ctx); err != nil {
		return err
	}
	if err := t.Start(ctx, nil); err != nil {
		if failed, ok := errors.AsType[*StartError](err); ok {
			err = failed.Exit.Err()
		}
		return s.runner.blameShortage(ctx, err)
	}
	t.mounts.markForBackups()
	t.publish(events.ActionStart, nil)
	stop := t.health.reportNameWaits(ctx)
	err := t.waitHealthy(ctx)
	if stop(); err != nil {
		return err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.transitionLocked(eventReady); !t.state.wasReady() || t.state.stopping() {
		return nil
	}
	t.net.pendingProtocols = 0
	return t.net.reannounce()
}

// WaitTask implements cluster.TaskRunner. It starts the health check of a restored task, for
// which StartTask is not called. It returns only when the task's last data is delivered,
// because the swarm reuses the address then.
func (s Services) WaitTask(ctx context.Context, taskID string) (model.Exit, error) {
	t := s.find(taskID)
	if t == nil {
		return model.Exit{}, errUnknownTask
	}
	var exited <-chan struct{}
	if t.WaitRunning(ctx) == nil { // otherwise the reason follows below
		exited = t.initSession().Exited()
	}
	unhealthy := t.health.unhealthy
	if s.runner.cfg.Node.Test.Active() && t.spec.ServiceLabels[policy.LabelStack] == model.TestStack {
		unhealthy = nil // as in Compose. A test that cuts a service off expects it to be there afterwards
	}
	for {
		select {
		case <-exited:
			exited = nil
			t.withdraw()
		case <-t.ended:
			return t.Exit(), nil
		case <-unhealthy:
			return model.Exit{}, cluster.ErrUnhealthy
		case <-ctx.Done():
			return model.Exit{}, ctx.Err()
		}
	}
}

// withdraw takes a task whose processes have ended out of its service, without waiting for
// the other nodes.
func (t *Task) withdraw() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.transitionLocked(eventWithdraw) {
		t.warn("leave its service", t.net.reannounce())
	}
}

// ShutdownTask implements cluster.TaskRunner.
func (s Services) ShutdownTask(ctx context.Context, taskID string) error {
	t := s.find(taskID)
	if t == nil {
		return nil // removed already
	}
	return t.shutDown(ctx, model.StopOptions{Grace: new(max(t.spec.StopGrace, 0))})
}

// shutDown is like Stop, and publishes the event that follows a stop.
func (t *Task) shutDown(ctx context.Context, opts model.StopOptions) error {
	if t.hasEnded() {
		return nil
	}
	err := t.Stop(ctx, opts)
	if err == nil {
		t.publish(events.ActionStop, nil)
	}
	return err
}

// TerminateTask implements cluster.TaskRunner.
func (s Services) TerminateTask(ctx context.Context, taskID string) error {
	if t := s.find(taskID); t != nil {
		return t.terminate(ctx, unix.SIGKILL, 0)
	}
	return nil
}

// RemoveTask implements cluster.TaskRunner.
func (s Services) RemoveTask(ctx context.Context, taskID string) error {
	t := s.find(taskID)
	if t == nil {
		return nil
	}
	if err := t.terminate(ctx, unix.SIGKILL, 0); err != nil {
		return err
	}
	return t.Remove()
}

// TaskStatus implements cluster.TaskRunner.
func (s Services) TaskStatus(taskID string) (cluster.TaskStatus, bool) {
	t := s.find(taskID)
	if t == nil {
		return cluster.TaskStatus{}, false
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	status := cluster.TaskStatus{ContainerID: t.id, ExitCode: t.proc.exit.Code}
	if t.proc.session != nil && t.state.live() {
		status.PID, _ = t.proc.session.Command()
	}
	for _, p := range t.ports.list {
		status.Ports = append(status.Ports, p.open())
	}
	return status, true
}

// TaskLogs implements cluster.TaskRunner.
func (s Services) TaskLogs(ctx context.Context, taskID string, o model.LogOptions, each func(model.LogLine) error) error {
	if err := s.runner.WaitJoined(ctx); err != nil { // after a restart a request can come before the tasks are restored
		return err
	}
	t := s.find(taskID)
	if t == nil {
		return errUnknownTask
	}
	return s.runner.Logs(ctx, t.id, t.spec.Log, o, t.ended, each)
}

// adoptServiceTask takes back a task of an earlier run, and continues its stop if that had begun. It removes the task
// unless the swarm assigns it again: then it was taken away while the node was down.
func (r *Runner) adoptServiceTask(t *Task) {
	r.cfg.Images.Restore(t.id, t.spec)
	t.mounts.markForBackups() // earlier versions did not
	time.AfterFunc(claimTimeout, func() {
		if r.Task(t.id) != t || r.swarm.HasTask(t.spec.ID) {
			return
		}
		r.log.Info("removing task: no longer in the swarm", "task", t.Name())
		t.finishStop()
		t.warn("remove it", r.Services().RemoveTask(context.Background(), t.spec.ID))
	})
	if t.hasEnded() {
		return
	}
	if t.bare {
		if _, err := r.cfg.Proxies.TasksAt(); err != nil {
			r.log.Error("a task without TUN has lost its proxy, and with it its networks", "task", t.Name(), "error", err)
		}
	}
	t.followLabels()
	if t.pause.lasting.Load() {
		t.DetectPause()
	} else {
		t.resumeAfterBackup()
	}
	t.reopenPorts()
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.state.stopping() {
		go t.finishStop()
	}
}

// finishStop ends a restored task after the rest of its drain delay and grace period. It does not rely on the swarm,
// whose agent forgets a deleted task at once, and may not run while the managers are away.
func (t *Task) finishStop() {
	if t.hasEnded() {
		return
	}
	s, ctx := t.runner.Services(), context.Background()
	_ = s.DelayStop(ctx, t.spec.ID, func(time.Duration) {}) // it fails only when its context ends
	if err := s.ShutdownTask(ctx, t.spec.ID); err != nil {
		t.warn("stop it", errors.Join(err, s.TerminateTask(ctx, t.spec.ID)))
	}
}
