package rollout

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/moby/moby/api/types/swarm"
)

// SwarmKit's defaults.
const (
	// DefaultMonitor is the time for which an update watches a new task.
	DefaultMonitor      = 5 * time.Second
	defaultRestartDelay = 5 * time.Second
	defaultStopGrace    = 10 * time.Second
)

// A spec answers questions about a service's settings.
type spec swarm.ServiceSpec

func (s *spec) isJob() bool    { return s.Mode.ReplicatedJob != nil || s.Mode.GlobalJob != nil }
func (s *spec) isGlobal() bool { return s.Mode.Global != nil || s.Mode.GlobalJob != nil }

// replicas returns the number of tasks that a service needs, unless it is global.
func (s *spec) replicas() int {
	one := new(uint64(1))
	if job := s.Mode.ReplicatedJob; job != nil {
		return int(*cmp.Or(job.TotalCompletions, job.MaxConcurrent, one))
	}
	return int(*cmp.Or(cmp.Or(s.Mode.Replicated, &swarm.ReplicatedService{}).Replicas, one))
}

func (s *spec) container() *swarm.ContainerSpec {
	return cmp.Or(s.TaskTemplate.ContainerSpec, &swarm.ContainerSpec{})
}

// hasHealthCheck reports whether the spec has a health check. A task runs only after it has passed that.
func (s *spec) hasHealthCheck() bool {
	h := s.container().Healthcheck
	return h != nil && !slices.Equal(h.Test, []string{"NONE"})
}

// ownMonitor returns the monitor time that the user has set, or 0.
func (s *spec) ownMonitor() time.Duration {
	return cmp.Or(s.UpdateConfig, &swarm.UpdateConfig{}).Monitor
}

func (s *spec) restart() *swarm.RestartPolicy {
	return cmp.Or(s.TaskTemplate.RestartPolicy, &swarm.RestartPolicy{})
}

func (s *spec) restartDelay() time.Duration {
	return *cmp.Or(s.restart().Delay, new(defaultRestartDelay))
}

// restartsAfterSuccess reports whether a task that ends with 0 gets a successor.
func (s *spec) restartsAfterSuccess() bool {
	return cmp.Or(s.restart().Condition, swarm.RestartPolicyConditionAny) == swarm.RestartPolicyConditionAny && !s.isJob()
}

// attempts returns how many failures of one slot a command waits for. isFinal says that this is the limit of a job's
// own restart policy.
func (s *spec) attempts() (n int, isFinal bool) {
	policy := s.restart()
	restarts := int(min(*cmp.Or(policy.MaxAttempts, new(uint64)), 1<<30))
	switch {
	case !s.isJob():
		return serviceAttempts, false
	case policy.Condition == swarm.RestartPolicyConditionNone:
		return 1, true
	case restarts > 0 && *cmp.Or(policy.Window, new(time.Duration)) == 0:
		return restarts + 1, true
	}
	return max(restarts+1, jobAttempts), false
}

func hasFailed(t *swarm.Task) bool {
	switch t.Status.State {
	case swarm.TaskStateFailed, swarm.TaskStateRejected:
		return true
	case swarm.TaskStateShutdown, swarm.TaskStateOrphaned:
		return t.JobIteration != nil // its work is not done
	default:
		return false
	}
}

func hasCompleted(t *swarm.Task) bool { return t.Status.State == swarm.TaskStateComplete }

// HasEnded reports whether a task has completed or failed.
func HasEnded(t *swarm.Task) bool { return hasFailed(t) || hasCompleted(t) }

// isRetired reports whether the manager has stopped a task, or has decided on its restart.
func isRetired(t *swarm.Task) bool {
	return t.DesiredState == swarm.TaskStateShutdown || t.DesiredState == swarm.TaskStateRemove
}

// isDelayed reports whether the manager holds a task back, for the restart delay or until its predecessor has stopped.
func isDelayed(t *swarm.Task) bool { return t.DesiredState == swarm.TaskStateReady }

// endOf says how a task has ended.
func endOf(t *swarm.Task) string {
	if hasCompleted(t) {
		return "exit status 0"
	}
	return cmp.Or(strings.TrimPrefix(t.Status.Err, "task: "), "its task was stopped")
}
