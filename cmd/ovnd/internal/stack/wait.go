package stack

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/rollout"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/stackfile"
	"github.com/ovnd/ovnd/internal/model"
)

// progressInterval is the least time between two lines about a service that is not ready yet.
const progressInterval = 2 * time.Second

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
		failed := slices.DeleteFunc(slices.Clone(awaited), func(r *service) bool { return r.status.Phase != rollout.Failed })
		waited := time.Since(began)
		switch {
		case len(failed) > 0:
			return d.failure(ctx, failed, "failed")
		case d.Timeout > 0 && waited-excused > d.Timeout:
			return d.failure(ctx, awaited, fmt.Sprintf("is not ready after %v (--timeout)", d.Timeout))
		case !rollout.Pause(ctx, waited):
			return context.Cause(ctx)
		}
		if err := d.observe(ctx); err != nil {
			return err
		}
		if d.ExcuseDrains && slices.ContainsFunc(awaited, func(r *service) bool { return r.status.AwaitsDrain }) {
			excused += time.Since(round)
		}
	}
}

// submitUnblocked submits the services that wait for no other. Updates go first, because they may free ports.
func (d *deployment) submitUnblocked(ctx context.Context) error {
	for _, isNew := range []bool{false, true} {
		for _, r := range d.services {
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
func (d *deployment) blockers(r *service) (list []*service) {
	for _, dependency := range r.DependsOn {
		other := d.service(dependency.Service)
		status := other.status
		reached := map[stackfile.Condition]bool{stackfile.Started: status.Started, stackfile.Healthy: status.Healthy, stackfile.Completed: status.Completed}
		isIgnored := dependency.Optional && (status.Phase == rollout.Failed || status.HasEnded && dependency.Condition == stackfile.Healthy)
		if !reached[dependency.Condition] && !isIgnored {
			list = append(list, other)
		}
	}
	return list
}

// awaited returns the submitted services for which the deployment still waits.
func (d *deployment) awaited() []*service {
	blocking := make(map[*service]bool)
	for _, r := range d.services {
		if r.submitted.IsZero() {
			for _, other := range d.blockers(r) {
				blocking[other] = true
			}
		}
	}
	return slices.DeleteFunc(slices.Clone(d.services), func(r *service) bool {
		isUnready := d.Wait && r.status.Phase != rollout.Ready
		isAwaited := blocking[r] || isUnready
		return r.submitted.IsZero() || !isAwaited
	})
}

// observe updates the status of the submitted services, and prints what is new.
func (d *deployment) observe(ctx context.Context) error {
	seen, err := d.source.Look(ctx)
	if err != nil {
		return err
	}
	submitted := slices.DeleteFunc(slices.Clone(d.services), func(r *service) bool { return r.submitted.IsZero() })
	d.adviseStableSlots(seen, submitted)
	othersStart := slices.ContainsFunc(submitted, func(r *service) bool { return r.status.Phase == rollout.Starting })
	for _, r := range submitted {
		dependent := d.needsHealthy(r)
		r.status = r.watch.Observe(seen, r.id, rollout.Peers{AreStarting: othersStart, NeedHealthy: dependent != nil})
		if dependent != nil && r.status.HasEnded {
			r.status.Phase = rollout.Failed
			r.status.Text = fmt.Sprintf("it has ended with 0, but %s waits until it is healthy: if it is meant to run only once, write %s", dependent.name(), stackfile.Completed)
		}
		d.printStatus(r, seen.At)
	}
	return nil
}

// printStatus prints the status of a service if it is new.
func (d *deployment) printStatus(r *service, now time.Time) {
	status := r.status
	isDue := status.Phase == rollout.Ready || now.Sub(cmp.Or(r.printedAt, r.submitted)) >= progressInterval
	if !isDue || status.Text == r.printed || status.Phase == rollout.Failed {
		return
	}
	fmt.Fprintf(d.Progress, "%s: %s\n", r.name(), status.Text)
	r.printed, r.printedAt = status.Text, now
	// Each update of a service that runs once shows as paused, which is not worth a warning.
	if status.Phase == rollout.Ready && status.Warning != "" && !status.HasEnded {
		d.CLI.Warn([]string{fmt.Sprintf("service %s: %s", r.name(), status.Warning)})
	}
}

// adviseStableSlots warns once of each service whose tasks wait for each other's names.
func (d *deployment) adviseStableSlots(seen *rollout.View, submitted []*service) {
	var tasks []swarm.Task
	for _, r := range submitted {
		for _, t := range seen.Tasks[r.id] {
			if seen.UpToDate[t.ID] {
				tasks = append(tasks, t)
			}
		}
	}
	deadlocks := model.NameDeadlocks(seen.Services, tasks)
	for _, r := range submitted {
		if w, ok := deadlocks[r.name()]; ok && !r.advised {
			d.CLI.Warn([]string{w.Warning(r.name())})
			r.advised = true
		}
	}
}

// needsHealthy returns a service that cannot be submitted until r is healthy, or nil.
func (d *deployment) needsHealthy(r *service) *service {
	for _, other := range d.services {
		if other.submitted.IsZero() && slices.Contains(other.DependsOn, stackfile.Dependency{Service: r.name(), Condition: stackfile.Healthy}) {
			return other
		}
	}
	return nil
}

// failure returns an error with the states and last lines of some services, and of all others whose tasks fail.
func (d *deployment) failure(ctx context.Context, culprits []*service, verdict string) error {
	var lines, left []string
	for _, r := range culprits {
		lines = append(lines, d.source.Report(ctx, r.name(), verdict, r.status)...)
	}
	for _, r := range d.services {
		switch phase := r.status.Phase; {
		case r.submitted.IsZero():
			left = append(left, r.name())
		case slices.Contains(culprits, r):
		case phase == rollout.Failed, phase == rollout.Troubled:
			lines = append(lines, d.source.Report(ctx, r.name(), "is failing too", r.status)...)
		}
	}
	if len(left) > 0 {
		lines = append(lines, "Not deployed, because of depends_on: "+strings.Join(left, ", "))
	}
	return cli.Exit(cli.ExitFailed, strings.Join(lines, "\n")) // an ordinary error is reworded, with the tasks' lines in it
}
