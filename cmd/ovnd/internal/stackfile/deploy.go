package stackfile

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/compose-spec/compose-go/v2/types"
	"github.com/docker/cli/opts"
	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/swarm"
)

// This file converts a service's key "deploy", and Compose's keys for the same settings.

// composeRestartDelay is the time before a restart. Compose begins with 100 ms and doubles it; a swarm waits 5 s.
const composeRestartDelay = time.Second

// defaultCPUPeriod is the kernel's default for cpu_period, in microseconds.
const defaultCPUPeriod = 100_000

func setMode(spec *swarm.ServiceSpec, s *types.ServiceConfig) error {
	deploy := valueOf(s.Deploy)
	var replicas *uint64
	if given := cmp.Or(deploy.Replicas, s.Scale); given != nil {
		if *given < 0 {
			return fmt.Errorf("%d replicas: want 0 or more", *given)
		}
		replicas = new(uint64(*given))
	}
	if s.Scale != nil && uint64(*s.Scale) != *replicas {
		return errors.New("scale and deploy.replicas differ: remove one")
	}
	switch deploy.Mode {
	case "", "replicated":
		spec.Mode.Replicated = &swarm.ReplicatedService{Replicas: replicas}
		return nil
	case "replicated-job":
		spec.Mode.ReplicatedJob = &swarm.ReplicatedJob{MaxConcurrent: replicas, TotalCompletions: replicas}
		return nil
	case "global":
		spec.Mode.Global = &swarm.GlobalService{}
	case "global-job":
		spec.Mode.GlobalJob = &swarm.GlobalJob{}
	default:
		return fmt.Errorf("deploy.mode %q: want replicated, global, replicated-job or global-job", deploy.Mode)
	}
	if replicas != nil {
		return fmt.Errorf("deploy.mode %s has one task on each node: remove replicas", deploy.Mode)
	}
	return nil
}

func placement(from *types.Placement) *swarm.Placement {
	p := &swarm.Placement{Constraints: slices.Clone(from.Constraints), MaxReplicas: from.MaxReplicas}
	for _, preference := range from.Preferences {
		p.Preferences = append(p.Preferences, swarm.PlacementPreference{Spread: &swarm.SpreadOver{SpreadDescriptor: preference.Spread}})
	}
	return p
}

func updateConfig(from *types.UpdateConfig) *swarm.UpdateConfig {
	if from == nil {
		return nil
	}
	return &swarm.UpdateConfig{
		Parallelism: *cmp.Or(from.Parallelism, new(uint64(1))), Delay: time.Duration(from.Delay), Order: swarm.UpdateOrder(from.Order),
		Monitor: time.Duration(from.Monitor), MaxFailureRatio: from.MaxFailureRatio, FailureAction: swarm.FailureAction(from.FailureAction),
	}
}

// setResources sets limits and reservations. Those of "deploy" take precedence.
func setResources(task *swarm.TaskSpec, s *types.ServiceConfig) error {
	given := valueOf(s.Deploy).Resources
	limits, reserved := valueOf(given.Limits), valueOf(given.Reservations)
	limitCPUs, limitErr := nanoCPUs(cmp.Or(float32(limits.NanoCPUs), s.CPUS))
	reservedCPUs, reservedErr := nanoCPUs(float32(reserved.NanoCPUs))
	task.Resources = &swarm.ResourceRequirements{}

	limit := swarm.Limit{NanoCPUs: limitCPUs, MemoryBytes: int64(cmp.Or(limits.MemoryBytes, s.MemLimit)), Pids: cmp.Or(limits.Pids, max(s.PidsLimit, 0))}
	if s.CPUQuota > 0 && limit.NanoCPUs == 0 {
		limit.NanoCPUs = s.CPUQuota * 1e9 / cmp.Or(s.CPUPeriod, defaultCPUPeriod)
	}
	if given.Limits != nil || limit != (swarm.Limit{}) {
		task.Resources.Limits = &limit
	}
	reservation := swarm.Resources{NanoCPUs: reservedCPUs, MemoryBytes: int64(cmp.Or(reserved.MemoryBytes, s.MemReservation))}
	for _, generic := range reserved.GenericResources {
		discrete := valueOf(generic.DiscreteResourceSpec)
		reservation.GenericResources = append(reservation.GenericResources,
			swarm.GenericResource{DiscreteResourceSpec: &swarm.DiscreteGenericResource{Kind: discrete.Kind, Value: discrete.Value}})
	}
	if given.Reservations != nil || reservation.MemoryBytes != 0 {
		task.Resources.Reservations = &reservation
	}
	return errors.Join(limitErr, reservedErr, setSwap(task.Resources, limit.MemoryBytes, int64(s.MemSwapLimit)))
}

// setSwap converts memswap_limit, which counts memory and swap together.
func setSwap(r *swarm.ResourceRequirements, memory, total int64) error {
	switch {
	case total == 0, total < 0 && memory == 0:
	case total < 0:
		r.SwapBytes = new(int64(-1))
	case memory == 0, total < memory:
		return errors.New("memswap_limit includes the memory: set a memory limit that is no larger")
	default:
		r.SwapBytes = new(total - memory)
	}
	return nil
}

// nanoCPUs converts by the shortest decimal number, which is the user's: 0.1 has no exact float.
func nanoCPUs(cpus float32) (int64, error) {
	text := strconv.FormatFloat(float64(cpus), 'f', -1, 32)
	nanos, err := opts.ParseCPUs(text)
	if err != nil {
		return 0, fmt.Errorf("cpus %s: %w", text, err)
	}
	return nanos, nil
}

// setRestart sets the restart policy: that of "deploy", else that of "restart", else the dialect's default.
func (c *converter) setRestart(spec *swarm.ServiceSpec, s *types.ServiceConfig) error {
	if given := valueOf(s.Deploy).RestartPolicy; given != nil {
		spec.TaskTemplate.RestartPolicy = &swarm.RestartPolicy{
			Condition: swarm.RestartPolicyCondition(given.Condition), MaxAttempts: given.MaxAttempts,
			Delay: (*time.Duration)(given.Delay), Window: (*time.Duration)(given.Window),
		}
		if s.Restart != "" {
			c.ignore(s.Name, "restart", "deploy.restart_policy takes precedence")
		}
		return nil
	}
	isJob := spec.Mode.ReplicatedJob != nil || spec.Mode.GlobalJob != nil
	endsByItself := c.isAwaitedToEnd(s.Name) && !isJob // a job does so anyway
	if s.Restart == "" && !c.isCompose && !endsByItself {
		return nil
	}
	policy, err := restartPolicy(cmp.Or(s.Restart, types.RestartPolicyNo))
	switch {
	case err != nil:
		return err
	case c.isCompose:
		policy.Delay = new(composeRestartDelay)
	case policy.Condition == swarm.RestartPolicyConditionNone && !isJob && !endsByItself:
		c.warn(`service %s: with restart "no" it stays down once it or its node has stopped, unlike in Docker's stacks: remove the key if it is a server`, s.Name)
	}
	spec.TaskTemplate.RestartPolicy = policy
	if policy.Condition == swarm.RestartPolicyConditionNone && spec.UpdateConfig == nil && !isJob {
		// SwarmKit takes the early end of a task for a failure of the update, and would leave the other tasks out.
		spec.UpdateConfig = &swarm.UpdateConfig{Parallelism: 1, FailureAction: swarm.UpdateFailureActionContinue}
	}
	return nil
}

// restartPolicy converts the key "restart".
func restartPolicy(text string) (*swarm.RestartPolicy, error) {
	conditions := map[container.RestartPolicyMode]swarm.RestartPolicyCondition{
		container.RestartPolicyDisabled:      swarm.RestartPolicyConditionNone,
		container.RestartPolicyOnFailure:     swarm.RestartPolicyConditionOnFailure,
		container.RestartPolicyAlways:        swarm.RestartPolicyConditionAny,
		container.RestartPolicyUnlessStopped: swarm.RestartPolicyConditionAny,
	}
	parsed, err := opts.ParseRestartPolicy(text)
	policy := &swarm.RestartPolicy{Condition: conditions[parsed.Name]}
	if err != nil || policy.Condition == "" || parsed.MaximumRetryCount < 0 {
		return nil, fmt.Errorf(`restart %q: want "no", always, unless-stopped, on-failure or on-failure:COUNT`, text)
	}
	if parsed.MaximumRetryCount > 0 {
		policy.MaxAttempts = new(uint64(parsed.MaximumRetryCount))
	}
	return policy, nil
}
