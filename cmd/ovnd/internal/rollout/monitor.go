package rollout

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/internal/model"
)

// The monitor time is there to notice a task that crashes just after its start. A task proves itself sooner if its node
// says that it serves, or if it has already run for that long before the change.

// recoveryTime is how long the successor of a failed task has to run until the failure is forgotten.
const recoveryTime = time.Minute

// labelTime is how long a change of a service's rules or its other labels for ovnd may take to reach all nodes.
const labelTime = 2 * time.Second

// monitor returns the service's monitor time.
func (j judge) monitor() time.Duration { return cmp.Or(j.spec.ownMonitor(), j.Monitor) }

// hasSign reports whether a sign of life ends the monitor time of a slot's task. No sign counts if the user has set that
// time, or after a crash. The node's word does not count for a replacement, whose rollback is decided in that time.
func (j judge) hasSign(s slot) bool {
	switch {
	case j.spec.ownMonitor() != 0 || j.followsCrash(s):
		return false
	case j.spec.hasHealthCheck() && !j.MonitorAll:
		return true
	case s.current.Status.Message != model.TaskServes:
		return false
	}
	_, ranBefore := j.ranBefore[s.current.ID]
	return ranBefore || len(s.tasks) == 1 && j.updateState() == ""
}

// credit returns the time for which a slot's task ran before the change, unless it may be a part of a crash loop.
func (j judge) credit(s slot) time.Duration {
	if j.followsCrash(s) && j.ranFor(s.current) < recoveryTime {
		return 0
	}
	return j.ranFor(s.current)
}

// ranFor returns for how long a task had run at least when the service was changed. The manager has set both times, so
// this machine's clock does not matter.
func (j judge) ranFor(t *swarm.Task) time.Duration {
	if since, ok := j.ranBefore[t.ID]; ok {
		return max(j.first.UpdatedAt.Sub(since), 0)
	}
	return 0
}

// followsCrash reports whether the slot's previous task had the same spec, and ended by itself.
func (j judge) followsCrash(s slot) bool {
	i := slices.Index(s.tasks, s.current)
	return s.last != nil || i > 0 && HasEnded(s.tasks[i-1]) && j.isUpToDate(s.tasks[i-1])
}

// isProven reports whether a command with MonitorAll may end before the monitor time. It also waits for the tasks of a
// scale-down, because the next command may need their ports or volumes.
func (j judge) isProven(s *Status) bool {
	isUnproven := func(v Slot) bool { return !v.isProven && (!v.hasEnded || !j.isOld[v.Current.ID]) }
	isStopping := func(t swarm.Task) bool { return isRetired(&t) && mayRun(&t) && !j.seen.isLost(&t) }
	return j.spec.ownMonitor() == 0 && !slices.ContainsFunc(s.Slots, isUnproven) && !slices.ContainsFunc(j.seen.Tasks[j.service.ID], isStopping)
}

// labelsPending returns for how long a change of ovnd's labels may still be on its way. It restarts no task, and no node
// reports its arrival. But the next command of a script relies on it.
func (j judge) labelsPending() time.Duration {
	own := func(s *swarm.ServiceSpec) map[string]string {
		labels := maps.Clone(s.Labels)
		maps.DeleteFunc(labels, func(name, _ string) bool { return !strings.HasPrefix(name, "ovnd.") })
		return labels
	}
	if before := j.first.PreviousSpec; before == nil || maps.Equal(own(before), own(&j.first.Spec)) {
		return 0
	}
	return min(labelTime, j.monitor()) - j.waited()
}
