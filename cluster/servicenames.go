package cluster

import (
	"context"
	"reflect"
	"slices"
	"strings"
	"time"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"google.golang.org/grpc"

	"github.com/ovnd/ovnd/internal/util/backoff"
)

// ServiceHooks tell a manager's node which services the swarm has, including services
// without tasks.
type ServiceHooks interface {
	// ServicesChanged delivers all services, sorted by ID, initially and soon after
	// each change of their names or networks, and nil when this node is no longer a
	// manager. Calls come one at a time. The callee owns the slice.
	ServicesChanged([]ServiceNames)
}

// ServiceNames are the names of a service.
type ServiceNames struct {
	ID, Name string
	// Networks maps the IDs of the service's networks, except ingress, to its aliases
	// there.
	Networks map[string][]string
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
			w.cfg.Services.ServicesChanged(nil)
		}
	})
}

// follow reports services until the stream of the swarm's changes breaks.
func (w *serviceWatcher) follow(ctx context.Context, conn *grpc.ClientConn) error {
	return onChanges(ctx, conn, watch{kind: "service", actions: onCreate | onUpdate | onRemove, onFollowers: true}, func(ctl swarmapi.ControlClient) error {
		services, err := serviceNames(ctx, ctl)
		if err != nil {
			return err
		}
		if w.told == nil || !reflect.DeepEqual(services, w.told) {
			w.told = services
			w.whileMember(func() { w.cfg.Services.ServicesChanged(slices.Clone(services)) })
		}
		backoff.Sleep(ctx, servicesInterval)
		return nil
	})
}

// serviceNames returns the names of all services. The result is never nil.
func serviceNames(ctx context.Context, ctl swarmapi.ControlClient) ([]ServiceNames, error) {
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
		out = append(out, names)
	}
	slices.SortFunc(out, func(a, b ServiceNames) int { return strings.Compare(a.ID, b.ID) })
	return out, nil
}
