package spec

import (
	"fmt"
	"slices"
	"strings"

	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/model"
)

// resourceLimits returns the limits of a service's tasks.
func resourceLimits(t *swarmapi.TaskSpec) model.ResourceLimits {
	var l model.ResourceLimits
	if t.Resources != nil && t.Resources.Limits != nil {
		l.NanoCPUs, l.Memory = t.Resources.Limits.NanoCPUs, t.Resources.Limits.MemoryBytes
		if swap := t.Resources.SwapBytes; swap != nil && l.Memory > 0 {
			l.Swap = max(-1, swap.Value)
			if l.Swap >= 0 {
				l.Swap += l.Memory
			}
		}
	}
	if c := t.GetContainer(); c != nil {
		l.PIDs = c.PidsLimit
	}
	return l
}

// warnLimits returns a warning for each kind of limit that a node cannot enforce or
// grant. It checks the nodes that may get a task.
func warnLimits(sw *Swarm, s *swarmapi.ServiceSpec) (warnings []string) {
	nodes, err := sw.Nodes()
	if err != nil {
		return nil
	}
	nodes = Candidates(nodes, s.Task.Placement)
	add := func(warning string) {
		if warning != "" {
			warnings = append(warnings, inFlagsOf(warning, s.Annotations.Labels))
		}
	}
	add(warnResources(resourceLimits(&s.Task), nodes))
	if c := s.Task.GetContainer(); c != nil {
		for _, u := range c.Ulimits {
			add(warnUlimit(u, nodes))
		}
	}
	return warnings
}

// warnResources returns a warning that names the nodes which do not enforce the
// service's limits.
func warnResources(l model.ResourceLimits, nodes []*swarmapi.Node) string {
	var flags, controllers []string
	for _, f := range []struct {
		set              bool
		flag, controller string
	}{{l.NanoCPUs != 0, "--limit-cpu", "cpu"}, {l.Memory != 0, "--limit-memory", "memory"}, {l.PIDs > 0, "--limit-pids", "pids"}} {
		if f.set {
			flags, controllers = append(flags, f.flag), append(controllers, f.controller)
		}
	}
	var without []string
	for _, n := range nodes {
		if !isOvnd(n) {
			continue // Docker's nodes run as root
		}
		has := strings.Split(n.Description.Engine.Labels[LabelCgroup], ",")
		if slices.ContainsFunc(controllers, func(c string) bool { return !slices.Contains(has, c) }) {
			without = append(without, Hostname(n))
		}
	}
	if len(without) == 0 {
		return ""
	}
	return fmt.Sprintf("%s: not enforced on %s, where no cgroup is delegated to ovnd ('ovnd doctor' there says how)", strings.Join(flags, ", "), someNodes(without))
}

// warnUlimit returns a warning that names the nodes whose own hard limit is below the
// service's.
func warnUlimit(u *swarmapi.ContainerSpec_Ulimit, nodes []*swarmapi.Node) string {
	least, on := uint64(u.Hard), []string{}
	for _, n := range nodes {
		if limit, known := nodeUlimit(n, u.Name); known && uint64(u.Hard) > limit {
			least, on = min(least, limit), append(on, Hostname(n))
		}
	}
	if len(on) == 0 {
		return ""
	}
	return fmt.Sprintf("--ulimit %s=%d:%d: tasks get at most %d on %s, because the node's own hard limit is lower: start the node with a higher limit",
		u.Name, u.Soft, u.Hard, least, someNodes(on))
}
