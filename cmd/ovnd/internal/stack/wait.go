package stack

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/client"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/stackfile"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/wait/backoff"
)

const (
	// minInterval and maxInterval limit the time between two looks at the tasks. It grows with the wait.
	minInterval = 15 * time.Millisecond
	maxInterval = 200 * time.Millisecond
	// progressInterval is the least time between two lines about a service that is not ready yet.
	progressInterval = 2 * time.Second
	// askTime limits the questions to the tasks' nodes in one look. After it, the manager's word counts.
	askTime = time.Second
)

// A view is the stack's services and tasks at one moment.
type view struct {
	at       time.Time
	services []swarm.Service
	tasks    map[string][]swarm.Task // by the service's ID, oldest first
	upToDate map[string]bool         // IDs of the tasks that have their service's spec
	// stateOf asks a task's node. It returns nil if the state is unknown.
	stateOf func(*swarm.Task) *container.State
}

// look reads the services last: if a task is up to date because of a rollback, its service shows that.
func (d *deployment) look(ctx context.Context) (*view, error) {
	v := &view{at: time.Now(), tasks: make(map[string][]swarm.Task), upToDate: make(map[string]bool)}
	all, err := d.Docker.TaskList(ctx, client.TaskListOptions{Filters: ofStack(d.stack.Name)})
	if err != nil {
		return nil, err
	}
	slices.SortFunc(all.Items, func(a, b swarm.Task) int { return a.CreatedAt.Compare(b.CreatedAt) })
	for _, t := range all.Items {
		v.tasks[t.ServiceID] = append(v.tasks[t.ServiceID], t)
	}
	current, err := d.Docker.TaskList(ctx, client.TaskListOptions{Filters: ofStack(d.stack.Name).Add("_up-to-date", "true")})
	if err != nil {
		return nil, err
	}
	for _, t := range current.Items {
		v.upToDate[t.ID] = true
	}
	services, err := d.Docker.ServiceList(ctx, client.ServiceListOptions{Filters: ofStack(d.stack.Name)})
	v.services, v.stateOf = services.Items, d.askNodes(ctx)
	return v, err
}

// askNodes returns a view's stateOf. Its calls share askTime, so a silent node with many tasks delays a look only once.
func (d *deployment) askNodes(ctx context.Context) func(*swarm.Task) *container.State {
	deadline := time.Now().Add(askTime)
	return func(t *swarm.Task) *container.State {
		ctx, cancel := context.WithDeadline(ctx, deadline)
		defer cancel()
		return d.StateOf(ctx, t)
	}
}

// service returns the service of a name, or nil.
func (v *view) service(name string) *swarm.Service {
	if i := slices.IndexFunc(v.services, func(s swarm.Service) bool { return s.Spec.Name == name }); i >= 0 {
		return &v.services[i]
	}
	return nil
}

// rollOut submits the services in their order, and waits as the options say.
func (d *deployment) rollOut(ctx context.Context) error {
	var excused time.Duration // see Options.ExcuseDrains
	for began := time.Now(); ; {
		round := time.Now()
		if err := d.submitUnblocked(ctx); err != nil {
			return err
		}
		awaited := d.awaited()
		if len(awaited) == 0 {
			return nil
		}
		failed := slices.DeleteFunc(slices.Clone(awaited), func(r *rollout) bool { return r.status.phase != phaseFailed })
		waited := time.Since(began)
		switch {
		case len(failed) > 0:
			return d.failure(ctx, failed, "failed")
		case d.Timeout > 0 && waited-excused > d.Timeout:
			return d.failure(ctx, awaited, fmt.Sprintf("is not ready after %v (--timeout)", d.Timeout))
		case !backoff.Sleep(ctx, min(max(waited/20, minInterval), maxInterval)):
			return context.Cause(ctx)
		}
		if err := d.observe(ctx); err != nil {
			return err
		}
		if d.ExcuseDrains && slices.ContainsFunc(awaited, func(r *rollout) bool { return r.awaitsDrain }) {
			excused += time.Since(round)
		}
	}
}

// submitUnblocked submits the services that wait for no other. Updates go first, because they may free ports.
func (d *deployment) submitUnblocked(ctx context.Context) error {
	for _, isNew := range []bool{false, true} {
		for _, r := range d.rollouts {
			isDue := r.submitted.IsZero() && len(d.blockers(r)) == 0
			if !isDue || isNew != (r.before == nil) {
				continue
			}
			if err := d.submit(ctx, r); err != nil {
				return err
			}
		}
	}
	return nil
}

// blockers returns the dependencies of a service that have not reached their conditions.
func (d *deployment) blockers(r *rollout) (list []*rollout) {
	for _, dependency := range r.DependsOn {
		other := d.rollout(dependency.Service)
		status := other.status
		reached := map[stackfile.Condition]bool{stackfile.Started: status.started, stackfile.Healthy: status.healthy, stackfile.Completed: status.completed}
		isIgnored := dependency.Optional && (status.phase == phaseFailed || status.hasEnded && dependency.Condition == stackfile.Healthy)
		if !reached[dependency.Condition] && !isIgnored {
			list = append(list, other)
		}
	}
	return list
}

// awaited returns the submitted services for which the deployment still waits.
func (d *deployment) awaited() []*rollout {
	blocking := make(map[*rollout]bool)
	for _, r := range d.rollouts {
		if r.submitted.IsZero() {
			for _, other := range d.blockers(r) {
				blocking[other] = true
			}
		}
	}
	return slices.DeleteFunc(slices.Clone(d.rollouts), func(r *rollout) bool {
		isUnready := d.Wait && r.status.phase != phaseReady
		isAwaited := blocking[r] || isUnready
		return r.submitted.IsZero() || !isAwaited
	})
}

// observe updates the status of the submitted services, and prints what is new.
func (d *deployment) observe(ctx context.Context) error {
	seen, err := d.look(ctx)
	if err != nil {
		return err
	}
	if d.stack.Dialect == stackfile.Compose { // their names answer already, so dependents need not wait
		d.findChecked(seen)
	}
	submitted := slices.DeleteFunc(slices.Clone(d.rollouts), func(r *rollout) bool { return r.submitted.IsZero() })
	d.adviseStableSlots(seen, submitted)
	// A service that fails may only lack another that is still starting.
	othersStart := slices.ContainsFunc(submitted, func(r *rollout) bool { return r.status.phase == phaseStarting })
	for _, r := range submitted {
		r.observe(seen, d.Monitor, othersStart)
		if dependent := d.needsHealthy(r); dependent != nil && r.status.hasEnded {
			r.status.phase = phaseFailed
			r.status.text = fmt.Sprintf("it has ended with 0, but %s waits until it is healthy: if it is meant to run only once, write %s", dependent.name(), stackfile.Completed)
		}
		status := r.status
		isDue := status.phase == phaseReady || seen.at.Sub(cmp.Or(r.printedAt, r.submitted)) >= progressInterval
		if isDue && status.text != r.printed && status.phase != phaseFailed {
			fmt.Fprintf(d.Progress, "%s: %s\n", r.name(), status.text)
			r.printed, r.printedAt = status.text, seen.at
		}
	}
	return nil
}

// adviseStableSlots warns once of each service whose tasks wait for each other's names.
func (d *deployment) adviseStableSlots(seen *view, submitted []*rollout) {
	var tasks []swarm.Task
	for _, r := range submitted {
		for _, t := range seen.tasks[r.id] {
			if seen.upToDate[t.ID] {
				tasks = append(tasks, t)
			}
		}
	}
	deadlocks := model.NameDeadlocks(seen.services, tasks)
	for _, r := range submitted {
		if w, ok := deadlocks[r.name()]; ok && !r.advised {
			d.CLI.Warn([]string{w.Warning(r.name())})
			r.advised = true
		}
	}
}

// findChecked marks the starting tasks that run, and wait for their health check.
func (d *deployment) findChecked(seen *view) {
	for _, r := range d.rollouts {
		for _, t := range seen.tasks[r.id] {
			if t.Status.State == swarm.TaskStateStarting && !r.isChecked[t.ID] {
				state := seen.stateOf(&t)
				r.isChecked[t.ID] = state != nil && state.Running && state.Health != nil
			}
		}
	}
}

// needsHealthy returns a service that cannot be submitted until r is healthy, or nil.
func (d *deployment) needsHealthy(r *rollout) *rollout {
	for _, other := range d.rollouts {
		if other.submitted.IsZero() && slices.Contains(other.DependsOn, stackfile.Dependency{Service: r.name(), Condition: stackfile.Healthy}) {
			return other
		}
	}
	return nil
}

// failure returns an error with the states and last lines of some services, and of all others whose tasks fail.
func (d *deployment) failure(ctx context.Context, culprits []*rollout, verdict string) error {
	var lines, left []string
	add := func(r *rollout, verdict string) {
		lines = append(lines, fmt.Sprintf("service %s %s: %s", r.name(), verdict, r.status.text))
		if t := r.status.task; t != nil {
			lines = append(lines, Explain(ctx, d.Docker, t, d.StateOf(ctx, t))...)
		}
	}
	for _, r := range culprits {
		add(r, verdict)
	}
	for _, r := range d.rollouts {
		switch phase := r.status.phase; {
		case r.submitted.IsZero():
			left = append(left, r.name())
		case slices.Contains(culprits, r):
		case phase == phaseFailed, phase == phaseTroubled:
			add(r, "is failing too")
		}
	}
	if len(left) > 0 {
		lines = append(lines, "Not deployed, because of depends_on: "+strings.Join(left, ", "))
	}
	return errors.New(strings.Join(lines, "\n"))
}
