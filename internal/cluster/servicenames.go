package cluster

import (
	"context"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"time"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/template"
	"google.golang.org/grpc"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// ServiceNames are the names of a service.
type ServiceNames struct {
	ID, Name string
	// Networks maps the IDs of the service's networks, except ingress, to its aliases
	// there.
	Networks map[string][]string
	// Hosts are the host names of its slots.
	Hosts directory.SlotHosts
}

// servicesInterval is the minimum time between two calls of ServicesChanged.
const servicesInterval = 200 * time.Millisecond

// A serviceWatcher reports the swarm's services to ServiceHooks.
type serviceWatcher struct {
	*localNode
	told []ServiceNames
}

// run reports services while this node is a manager, until ctx ends.
func (w *serviceWatcher) run(ctx context.Context) {
	w.whileManager(ctx, "services", w.follow, func() {
		if w.told != nil {
			w.told = nil
			w.hooks.ServicesChanged(nil)
		}
	})
}

// follow reports services until the stream of the swarm's changes breaks.
func (w *serviceWatcher) follow(ctx context.Context, conn *grpc.ClientConn) error {
	return onChanges(ctx, conn, watch{kind: "service", actions: onCreate | onUpdate | onRemove, onFollowers: true}, func(ctl swarmapi.ControlClient) error {
		services, err := serviceNames(ctx, ctl, w.told)
		if err != nil {
			return err
		}
		if w.told == nil || !reflect.DeepEqual(services, w.told) {
			w.told = services
			w.whileMember(func() { w.hooks.ServicesChanged(slices.Clone(services)) })
		}
		backoff.Sleep(ctx, servicesInterval)
		return nil
	})
}

// serviceNames returns the names of all services. The result is never nil. earlier is the previous result.
func serviceNames(ctx context.Context, ctl swarmapi.ControlClient, earlier []ServiceNames) ([]ServiceNames, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	resp, err := ctl.ListServices(ctx, &swarmapi.ListServicesRequest{Filters: &swarmapi.ListServicesRequest_Filters{Runtimes: []string{"container"}}})
	if err != nil {
		return nil, err
	}
	out := make([]ServiceNames, 0, len(resp.Services))
	for _, s := range resp.Services {
		names := ServiceNames{ID: s.ID, Name: s.Spec.Annotations.Name, Networks: make(map[string][]string)}
		for _, n := range slices.Concat(s.Spec.Task.Networks, s.Spec.Networks) {
			names.Networks[n.Target] = n.Aliases
		}
		if names.Hosts, err = withPastSlots(ctx, ctl, s, earlier); err != nil {
			return nil, err
		}
		out = append(out, names)
	}
	slices.SortFunc(out, func(a, b ServiceNames) int { return strings.Compare(a.ID, b.ID) })
	return out, nil
}

// withPastSlots is like slotHosts, and adds the higher slots that the service has had. Scaling down can leave tasks in
// them, and the members of a cluster go on asking for removed ones.
func withPastSlots(ctx context.Context, ctl swarmapi.ControlClient, s *swarmapi.Service, earlier []ServiceNames) (directory.SlotHosts, error) {
	hosts := slotHosts(s)
	if !strings.Contains(hosts.Pattern, directory.AnySlot) {
		return hosts, nil
	}
	i, found := slices.BinarySearchFunc(earlier, s.ID, func(n ServiceNames, id string) int { return strings.Compare(n.ID, id) })
	if found && earlier[i].Hosts.Pattern == hosts.Pattern {
		hosts.Last = max(hosts.Last, earlier[i].Hosts.Last)
		return hosts, nil
	}
	resp, err := ctl.ListTasks(ctx, &swarmapi.ListTasksRequest{Filters: &swarmapi.ListTasksRequest_Filters{ServiceIDs: []string{s.ID}}})
	if err != nil {
		return hosts, err
	}
	for _, t := range resp.Tasks {
		hosts.Last = max(hosts.Last, t.Slot)
	}
	return hosts, nil
}

// slotHosts returns the host names that a service keeps from the name servers outside, even without tasks.
func slotHosts(s *swarmapi.Service) directory.SlotHosts {
	mode, pattern := s.Spec.GetReplicated(), hostPattern(s.ID, s.Spec.Annotations, &s.Spec.Task)
	if mode == nil || pattern == "" {
		return directory.SlotHosts{}
	}
	hosts := directory.SlotHosts{Service: s.Spec.Annotations.Name, Pattern: pattern}
	isStable := hasStableSlots(&s.Spec)
	switch {
	case strings.Contains(pattern, directory.AnySlot):
		hosts.Last = mode.Replicas
		if before := s.PreviousSpec.GetReplicated(); before != nil {
			hosts.Last = max(hosts.Last, before.Replicas)
		}
		if !isStable {
			hosts.Last = max(hosts.Last, 1) // 0 would hide all numbers
		}
	case !isStable && (mode.Replicas == 0 || limitsRestarts(&s.Spec.Task)):
		return directory.SlotHosts{} // a service that may never run again must not hide an outside host
	}
	return hosts
}

var hostPatternRE = regexp.MustCompile(`^[\w.` + directory.AnySlot + `-]+$`)

// maxHostPattern is the length of a host name in Linux, in bytes.
const maxHostPattern = 64

// hostPattern returns [directory.SlotHosts.Pattern] for a service's tasks. It is empty if their host names depend on
// the node or the task, and so belong to no slot.
func hostPattern(serviceID string, service swarmapi.Annotations, task *swarmapi.TaskSpec) string {
	c := task.GetContainer()
	if c == nil || c.Hostname == "" {
		return ""
	}
	const unknown = "?" // hostPatternRE refuses it
	values := template.NewContext(
		&swarmapi.NodeDescription{Hostname: unknown, Platform: &swarmapi.Platform{Architecture: unknown, OS: unknown}},
		&swarmapi.Task{ID: unknown, NodeID: unknown, ServiceID: serviceID, ServiceAnnotations: service})
	values.Task.Slot = directory.AnySlot
	pattern, err := values.Expand(c.Hostname)
	if err != nil || len(pattern) > maxHostPattern || !hostPatternRE.MatchString(pattern) {
		return ""
	}
	return strings.ToLower(pattern)
}

// hasSlotHost reports whether a task's host name has the number of its slot, and the managers publish such names.
func hasSlotHost(t *swarmapi.Task) bool {
	return t.Slot != 0 && t.JobIteration == nil && strings.Contains(hostPattern(t.ServiceID, t.ServiceAnnotations, &t.Spec), directory.AnySlot)
}
