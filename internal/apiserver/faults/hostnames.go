package faults

import (
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
	"text/template"

	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/internal/apiserver/remote"
	"github.com/ovnd/ovnd/internal/policy"
	"github.com/ovnd/ovnd/internal/policy/fault"
)

// The manager replaces a task's host name by SERVICE.SLOT. So the fault follows the slot's next task.

// byHostname replaces the host names of tasks in the text of an end. from is the first end if this is the second, else nil.
//
// In the second end a name with a dot still means a host outside, unless DNS leads the first end to a task. A pattern
// such as *.example.com always does.
func (s *faultView) byHostname(text string, end, from fault.End) (string, error) {
	members := strings.Split(text, ",")
	for i, t := range end {
		mayBeOutside := from != nil && t.MayBeHost()
		if s.has(t) || mayBeOutside && t.IsPattern() {
			continue
		}
		names, err := s.ownersOfHostname(t, func(service *swarm.Service) bool { return !mayBeOutside || s.isVisible(service, from) })
		if err != nil {
			return "", err
		}
		if _, port, ok := strings.Cut(members[i], ":"); ok {
			for j := range names {
				names[j] += ":" + port
			}
		}
		if len(names) > 0 {
			members[i] = strings.Join(names, ",")
		}
	}
	return strings.Join(members, ","), nil
}

// isVisible reports whether a service has a current task, and shares a network with an end. An end that is not known
// yet may be on any network.
func (s *faultView) isVisible(service *swarm.Service, from fault.End) bool {
	parties := slices.DeleteFunc(slices.Clone(s.Parties), func(p fault.Party) bool { return !from.Matches(p.Names()) })
	sharesNetwork := slices.ContainsFunc(service.Spec.TaskTemplate.Networks, func(on swarm.NetworkAttachmentConfig) bool {
		return slices.ContainsFunc(parties, func(p fault.Party) bool { return p.AnyNetwork || slices.Contains(p.Networks, on.Target) })
	})
	isCurrent := func(t *swarm.Task) bool { return t.DesiredState != swarm.TaskStateShutdown }
	return (sharesNetwork || len(parties) == 0) && slices.ContainsFunc(s.presentTasks(service.ID), isCurrent)
}

// ownersOfHostname returns the eligible slots and services whose host names match a target. They have to belong to one
// service or, if the target is a pattern, to one stack.
func (s *faultView) ownersOfHostname(t fault.Target, eligible func(*swarm.Service) bool) (names []string, err error) {
	examples := make(map[string]string) // by service or stack
	for i := range s.services {
		service := &s.services[i]
		found := s.slotsByHostname(service, t.Pattern)
		if len(found) == 0 || !eligible(service) {
			continue
		}
		scope := service.ID
		if t.IsPattern() {
			scope = service.Spec.Labels[policy.LabelStack]
		}
		examples[scope], names = found[0], append(names, found...)
	}
	if len(examples) > 1 {
		return nil, fmt.Errorf("several services have the host name %s: write %s", t.Pattern, strings.Join(slices.Sorted(maps.Values(examples)), " or "))
	}
	slices.Sort(names)
	return slices.Compact(names), nil
}

// slotsByHostname returns SERVICE.SLOT for each task of a service whose host name matches a pattern. It returns the
// service's name instead if every task matches, later ones too.
func (s *faultView) slotsByHostname(service *swarm.Service, pattern string) (names []string) {
	matches := func(t *swarm.Task) bool {
		hostname := strings.ToLower(s.hostnameOf(service, t))
		ok, _ := path.Match(pattern, hostname) // its only special character is *
		return ok && hostname != ""
	}
	tasks := s.presentTasks(service.ID)
	for _, t := range tasks {
		if matches(t) {
			names = append(names, service.Spec.Name+"."+remote.Slot(t))
		}
	}
	later := &swarm.Task{ID: unknown, NodeID: unknown, Spec: service.Spec.TaskTemplate}
	if len(names) == len(tasks) && matches(later) {
		return []string{service.Spec.Name}
	}
	return names
}

// presentTasks returns the newest task of each slot of a service, and older tasks that still run.
func (s *faultView) presentTasks(serviceID string) (list []*swarm.Task) {
	for i := range s.tasks {
		if t := &s.tasks[i]; t.ServiceID == serviceID && t.DesiredState != swarm.TaskStateRemove {
			list = append(list, t)
		}
	}
	slices.SortFunc(list, func(a, b *swarm.Task) int { return b.CreatedAt.Compare(a.CreatedAt) })
	seen := make(map[string]bool)
	return slices.DeleteFunc(list, func(t *swarm.Task) bool {
		isOlder := seen[remote.Slot(t)]
		seen[remote.Slot(t)] = true
		return isOlder && !remote.TaskRuns(t)
	})
}

// unknown stands for a part of a host name that is not decided yet. Only * matches it.
const unknown = "?"

// hostnameOf returns a task's host name, or "" if its service sets none. The swarm stores only the template, and
// no node knows a task that waits for one. The fields and the function are those of SwarmKit's package template.
func (s *faultView) hostnameOf(service *swarm.Service, t *swarm.Task) string {
	if t.Spec.ContainerSpec == nil || t.Spec.ContainerSpec.Hostname == "" {
		return ""
	}
	node := swarm.NodeDescription{Hostname: unknown, Platform: swarm.Platform{Architecture: unknown, OS: unknown}}
	if i := slices.IndexFunc(s.nodes, func(n swarm.Node) bool { return n.ID == t.NodeID }); i >= 0 {
		node = s.nodes[i].Description
	}
	fields := map[string]map[string]any{
		"Service": {"ID": service.ID, "Name": service.Spec.Name, "Labels": service.Spec.Labels},
		"Node":    {"ID": t.NodeID, "Hostname": node.Hostname, "Platform": node.Platform},
		"Task":    {"ID": t.ID, "Name": remote.TaskName(service.Spec.Name, t), "Slot": remote.Slot(t)},
	}
	join := func(separator string, parts ...string) string { return strings.Join(parts, separator) }
	parsed, err := template.New("").Option("missingkey=error").Funcs(template.FuncMap{"join": join}).Parse(t.Spec.ContainerSpec.Hostname)
	var hostname strings.Builder
	if err != nil || parsed.Execute(&hostname, fields) != nil {
		return "" // such a task does not start
	}
	return hostname.String()
}
