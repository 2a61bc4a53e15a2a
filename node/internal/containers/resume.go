package containers

import (
	"context"
	"slices"
	"sync"
	"time"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/tcp/handover"
	"github.com/ovnd/ovnd/internal/wakeup"
	"github.com/ovnd/ovnd/node/internal/workload"
)

const (
	// adoptTimeout is how long clients wait for the init of a restored task. Inits try to reconnect once a second.
	adoptTimeout = 3 * time.Second
	// resumeTimeout is how long they wait for all stops and starts that follow the node's start.
	resumeTimeout = 30 * time.Second
)

// Adopt takes back the task of a container that survived an earlier run of the node. It does
// not block.
func (s *Store) Adopt(t *workload.Task) {
	c := s.get(t.ID())
	if c == nil {
		go func() { // its init ends the command when it connects
			t.Abort()
			_ = t.Remove()            // the next start tries again
			if !s.hasRecord(t.ID()) { // a step of a build
				_ = s.cfg.Runner.RemoveFiles(t.ID(), model.LogLimits{}) // the same
			}
		}()
		return
	}
	c.hasChosen.Store(true)
	c.mu.Lock()
	c.becomeRunningLocked(t)
	rec, run, adopted := c.rec, c.run, make(chan struct{})
	c.adopted = adopted
	c.mu.Unlock()
	if !wakeup.Closed(t.Ended()) {
		c.restoreTask(t, &rec)
	}
	go func() { c.supervise(t, c.reattach(t)) }()
	go func() { defer close(adopted); c.finishAdoption(t, &rec, run) }()
}

// finishAdoption returns when a restored task is known to run, or the container's state shows its end. It completes the start
// or stop that the end of the node has interrupted.
func (c *Container) finishAdoption(t *workload.Task, rec *record, run *run) {
	ctx, cancel := context.WithTimeout(context.Background(), adoptTimeout)
	defer cancel()
	switch err := t.WaitRunning(ctx); {
	case rec.Starting && err != nil:
		t.Abort()
	case rec.Starting:
		c.mu.Lock()
		if c.task == t {
			c.startedLocked(t)
		}
		c.mu.Unlock()
	}
	if rec.Stopping != nil {
		c.warn("complete its stop", t.Stop(context.Background(), *rec.Stopping))
	}
	if wakeup.Closed(t.Ended()) {
		<-run.done
	}
}

// restoreTask gives a restored task what only the container's record has.
func (c *Container) restoreTask(t *workload.Task, rec *record) {
	t.DetectPause()
	_, err := t.SetLimits(limitsOf(&rec.HostConfig.Resources)) // a client may have updated them
	c.warn("enforce its limits again", err)
	for _, p := range c.store.portsToRestore(rec) {
		if t.OpenPort(p) != nil {
			go c.retryPort(t, p, rec.Name)
		}
	}
}

// retryPort opens a port of a restored task as soon as it is free. Until the node is ready, "ovnd upgrade" holds the old
// node's sockets, which are in the way of a port that now has another address.
func (c *Container) retryPort(t *workload.Task, p workload.Port, name string) {
	err := t.OpenPort(p)
	for ; err != nil && handover.Resuming() && !wakeup.Closed(t.Ended()); err = t.OpenPort(p) {
		time.Sleep(100 * time.Millisecond)
	}
	if err != nil {
		c.store.log.Error("cannot publish a port of a container again", "container", name, "port", p.First, "error", err)
	}
}

// reattach waits for the init of a restored task. It then connects the console, and the
// networks that were added while the task ran. output is nil without a console.
func (c *Container) reattach(t *workload.Task) (output <-chan struct{}) {
	if t.WaitRunning(context.Background()) != nil {
		return nil // its exit status has the reason
	}
	files, output, err := c.console.begin()
	if err == nil {
		err = t.ConnectConsole(files)
		closeConsole(files)
	}
	c.warn("let clients attach again", err)
	c.op.Lock()
	defer c.op.Unlock()
	c.warn("create its devices again", t.Replug())
	rec, has := c.record(), t.Networks()
	if rec.isolated() {
		return output
	}
	for _, name := range rec.networkOrder() {
		if !slices.ContainsFunc(has, func(n model.ContainerNetwork) bool { return n.Name == name }) {
			c.warn("connect it again to "+name, connectAgain(t, networkRequest(name, rec.Networks[name])))
		}
	}
	return output
}

// connectAgain connects a restored task to a network that its record lacks: earlier versions
// did not record networks that were added while it ran. An address of --ip is taken until the
// node has released the task's earlier attachment.
func connectAgain(t *workload.Task, nw workload.Network) error {
	for deadline := time.Now().Add(2 * workload.ReconnectTimeout); ; time.Sleep(time.Second) {
		if err := t.Connect(context.Background(), nw); !cerrdefs.IsConflict(err) || time.Now().After(deadline) {
			return err
		}
	}
}

// Resume starts the containers whose restart policies demand it, once the node is in a swarm.
// It removes containers of --rm that ended during an earlier run.
func (s *Store) Resume(ctx context.Context) {
	err := s.cfg.Runner.WaitJoined(ctx)
	waiting, cancel := context.WithTimeout(ctx, resumeTimeout)
	defer cancel()
	if s.resumed != nil {
		context.AfterFunc(waiting, func() { close(s.resumed) })
	}
	if err != nil {
		return
	}
	var start []*Container
	for _, c := range s.all() {
		c.awaitAdoption(waiting)
		c.mu.Lock()
		c.recordLostRunLocked()
		remove := c.state == stateStopped && c.rec.HostConfig.AutoRemove && !c.rec.StartedAt.IsZero() && c.beginRemovalLocked()
		wasPlanned := c.timer != nil && c.timer.Stop() // it has ended while no node ran
		if wasPlanned || c.becomeResumedLocked() {
			start = append(start, c)
		}
		c.mu.Unlock()
		if remove {
			c.warn("remove it", c.delete(true))
		}
	}
	slices.SortFunc(start, func(a, b *Container) int { return a.record().StartedAt.Compare(b.record().StartedAt) })
	for _, c := range start {
		c.restart()
	}
}

// recordLostRunLocked gives an exit status to a container that was running when the power failed, if the record of its
// task is lost too. Status 0 would keep the restart policy on-failure from starting it.
func (c *Container) recordLostRunLocked() {
	const exitUnknown = 255 // as in Docker
	if rec := &c.rec; c.state == stateStopped && rec.Up && rec.Exit == (model.ExitStatus{}) {
		rec.FinishedAt, rec.Ports, rec.Stopping = time.Now(), nil, nil
		rec.Exit = model.ExitStatus{Code: exitUnknown, FinishedAt: rec.FinishedAt}
		c.saveLocked()
	}
}

// awaitAdoption waits for finishAdoption, and for a restart that has followed it.
func (c *Container) awaitAdoption(ctx context.Context) {
	c.mu.Lock()
	adopted := c.adopted
	c.mu.Unlock()
	if adopted == nil {
		return
	}
	select {
	case <-adopted:
		_, _, _ = c.current(ctx) // it fails only with ctx
	case <-ctx.Done():
	}
}

// awaitResume keeps a client from seeing the states that containers had when the node ended. A node without a swarm
// resumes nothing.
func (s *Store) awaitResume() {
	if s.resumed == nil || wakeup.Closed(s.resumed) {
		return
	}
	if _, err := s.cfg.Runner.Membership(); err == nil {
		<-s.resumed
	}
}

// StopAll stops all containers because the node stops. Their restart policies apply at its
// next start.
func (s *Store) StopAll(ctx context.Context) {
	s.stopping.Store(true)
	var all sync.WaitGroup
	for _, c := range s.all() {
		all.Go(func() {
			t, run, _ := c.current(ctx)
			if t == nil {
				return
			}
			var opts model.StopOptions
			if timeout := c.record().Config.StopTimeout; timeout != nil && *timeout < 0 {
				opts.Grace = new(time.Duration(0)) // the node cannot wait for ever
			}
			if err := t.Stop(ctx, opts); err != nil {
				s.log.Info("cannot stop a container", "container", t.Name(), "error", err)
			}
			_, _ = run.wait(ctx) // the node stops in any case
		})
	}
	all.Wait()
}
