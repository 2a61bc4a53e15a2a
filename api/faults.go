package api

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"sync"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/network"
	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/v2/daemon/server/httputils"
	"github.com/moby/moby/v2/daemon/server/router"
	"github.com/moby/moby/v2/daemon/server/swarmbackend"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/apicore"
	"github.com/ovnd/ovnd/internal/fault"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/policy"
	"github.com/ovnd/ovnd/internal/randomid"
)

const (
	faultsPath = "/ovnd/faults"
	// maxRandomSeed keeps the seed that a manager picks short enough to type.
	maxRandomSeed = 1_000_000
)

// A FaultBackend applies faults to this node's packets. It is for the node that runs the server: its types are
// internal.
type FaultBackend interface {
	// PutFault applies a fault for the time of a lease, or renews that. The error's text calls the node "it".
	PutFault(f *fault.Fault) (fault.Applied, error)
	// RemoveFault returns when the fault has ended on this node.
	RemoveFault(id string)
}

// faultAPI serves "ovnd fault" on a manager.
type faultAPI struct {
	*forwarder
	local    localFaults
	networks NetworkBackend
	sessions sync.Map // *faultSession, by the fault's ID
}

func faultRoutes(cfg Config, rm *forwarder) []router.Route {
	if cfg.Faults == nil || cfg.Containers == nil {
		return nil
	}
	a := &faultAPI{forwarder: rm, local: localFaults{cfg.Faults, cfg.Containers}, networks: cfg.Networks}
	return []router.Route{
		router.NewPostRoute(faultsPath, apicore.Session(rm.streams, a.check, a.open)),
		router.NewDeleteRoute(faultsPath+"/{id}", a.end),
	}
}

func (a *faultAPI) check(req types.FaultRequest) error {
	if _, err := fault.New(types.Fault{FaultRequest: req}); err != nil {
		return invalid("%v", err)
	}
	if !a.isManager() {
		return cerrdefs.ErrUnavailable.WithMessage("only a manager can make a fault, because all nodes have to apply it: run the command there")
	}
	return nil
}

// open returns when a fault is in force on all nodes.
func (a *faultAPI) open(ctx context.Context, req types.FaultRequest) (types.Fault, apicore.ProxySession, error) {
	f, known, err := a.resolve(ctx, req)
	if err != nil {
		return types.Fault{}, nil, err
	}
	s := a.newSession(ctx, f)
	onNodes, err := s.start()
	for i, end := range f.Ends {
		if err == nil && !known[i] && !onNodes[i] {
			err = cerrdefs.ErrNotFound.WithMessage(fmt.Sprintf("service %s not found, and no task, command or container has that name", end.Pattern))
		}
	}
	if err != nil {
		s.Close()
		return types.Fault{}, nil, err
	}
	return f.Fault, s, nil
}

// resolve completes a valid request. known says for each end whether a service or a task of the swarm matches it.
func (a *faultAPI) resolve(ctx context.Context, req types.FaultRequest) (f *fault.Fault, known [2]bool, err error) {
	services, err := a.swarm.GetServices(swarmbackend.ServiceListOptions{})
	if err != nil {
		return nil, known, err
	}
	tasks, err := a.swarm.GetTasks(swarmbackend.TaskListOptions{})
	if err != nil {
		return nil, known, err
	}
	names := namesByStack(services, tasks)
	spec := types.Fault{ID: randomid.New(), FaultRequest: req}
	spec.Seed = cmp.Or(spec.Seed, new(rand.Uint64N(maxRandomSeed)))
	spec.From, spec.To = a.local.byContainerID(spec.From), a.local.byContainerID(spec.To)
	var errs [2]error
	spec.FromStack, known[0], errs[0] = stackOf(spec.From, names)
	spec.ToStack, known[1], errs[1] = stackOf(spec.To, names)
	if err := errors.Join(errs[:]...); err != nil {
		return nil, known, invalid("%v", err)
	}
	if f, err = fault.New(spec); err != nil {
		return nil, known, invalid("%v", err)
	}
	for i, end := range f.Ends {
		if end.Pattern == model.TestCommand && !known[i] {
			err = cmp.Or(err, a.checkAttachable(ctx, f.Ends[1-i], services, tasks))
		}
	}
	return f, known, err
}

// checkAttachable refuses a fault between the command of `ovnd test` and a service on whose networks that cannot be.
// The node connects to the published ports of such a service, so the fault would miss them.
func (a *faultAPI) checkAttachable(ctx context.Context, end fault.End, services []swarm.Service, tasks []swarm.Task) error {
	networks, err := a.networks.GetNetworks(ctx)
	if err != nil {
		return err
	}
	isAttachable := func(on swarm.NetworkAttachmentConfig) bool {
		return slices.ContainsFunc(networks, func(n network.Network) bool { return n.ID == on.Target && n.Attachable })
	}
	for i := range services {
		s := &services[i]
		if len(s.Endpoint.Ports) == 0 || slices.ContainsFunc(s.Spec.TaskTemplate.Networks, isAttachable) {
			continue
		}
		if slices.ContainsFunc(namesByStack(services[i:i+1], tasks)[s.Spec.Labels[policy.LabelStack]], end.Matches) {
			return invalid("service %s has no attachable network, so the fault would miss its ports at localhost: add it to one", s.Spec.Name)
		}
	}
	return nil
}

// namesByStack returns the names of services and of the tasks that run or will run, by their stack, which may be "".
func namesByStack(services []swarm.Service, tasks []swarm.Task) map[string][]fault.Names {
	names := make(map[string][]fault.Names)
	byID := make(map[string]*swarm.ServiceSpec, len(services))
	for i := range services {
		s := &services[i].Spec
		byID[services[i].ID] = s
		stack := s.Labels[policy.LabelStack]
		names[stack] = append(names[stack], fault.NamesOf(s.Name, s.Name))
	}
	for i := range tasks {
		if s := byID[tasks[i].ServiceID]; s != nil && tasks[i].DesiredState != swarm.TaskStateRemove {
			stack := s.Labels[policy.LabelStack]
			names[stack] = append(names[stack], fault.NamesOf(taskName(s.Name, &tasks[i]), s.Name))
		}
	}
	return names
}

// stackOf returns the stack whose services an end names without their prefix, or "". A full name goes first, but a
// pattern with * means both.
func stackOf(text string, names map[string][]fault.Names) (stack string, known bool, err error) {
	end, err := fault.ParseEnd(text)
	if err != nil {
		return "", false, err
	}
	var stacks []string
	for stack, list := range names {
		short := fault.End{Pattern: strings.ToLower(stack) + "_" + end.Pattern}
		known = known || slices.ContainsFunc(list, end.Matches)
		if stack != "" && slices.ContainsFunc(list, short.Matches) {
			stacks = append(stacks, stack)
		}
	}
	slices.Sort(stacks)
	switch {
	case known && !strings.Contains(end.Pattern, "*"):
	case len(stacks) == 1:
		return stacks[0], true, nil
	case len(stacks) > 1 && !known:
		return "", false, fmt.Errorf("%s is in the stacks %s: write its full name, such as %s_%[1]s", end.Pattern, strings.Join(stacks, " and "), stacks[0])
	}
	return "", known, nil
}

// end ends a fault that this manager has made, and answers when it has ended on all nodes.
func (a *faultAPI) end(_ context.Context, w http.ResponseWriter, _ *http.Request, vars map[string]string) error {
	s, ok := a.sessions.Load(vars["id"])
	if !ok {
		return cerrdefs.ErrNotFound.WithMessage("this node has made no such fault, or it has ended")
	}
	s.(*faultSession).Close()
	w.WriteHeader(http.StatusNoContent)
	return nil
}

// localFaults are the faults of this node.
type localFaults struct {
	backend    FaultBackend
	containers ContainerBackend
}

// put is [FaultBackend.PutFault]. It also knows the containers that have yet to start.
func (l localFaults) put(_ context.Context, f *fault.Fault) (fault.Applied, error) {
	applied, err := l.backend.PutFault(f)
	if err != nil || !applied.New {
		return applied, err
	}
	for _, c := range l.containers.Containers() {
		for i := range f.Ends {
			matches := !isTask(c) && f.Ends[i].Matches(fault.NamesOf(c.Name, ""))
			applied.Known[i] = applied.Known[i] || matches
		}
	}
	return applied, nil
}

func (l localFaults) remove(id string) { l.backend.RemoveFault(id) }

// byContainerID replaces the ID of one of this node's containers in an end by its name.
func (l localFaults) byContainerID(end string) string {
	id, _, _ := strings.Cut(end, ":")
	c, err := findContainer(l.containers.Containers(), id)
	if err != nil || len(id) < shortID || !strings.HasPrefix(c.ID, id) {
		return end
	}
	return c.Name + end[len(id):]
}

// faultRoutesForManagers are the routes by which a manager lends a fault to another node.
func faultRoutesForManagers(cfg Config, log *audit) []router.Route {
	if cfg.Faults == nil {
		return nil
	}
	local := localFaults{cfg.Faults, cfg.Containers}
	put := func(ctx context.Context, w http.ResponseWriter, r *http.Request, vars map[string]string) error {
		var spec types.Fault
		body := json.NewDecoder(r.Body)
		body.DisallowUnknownFields() // an effect of a later version must not be left out silently
		if err := body.Decode(&spec); err != nil {
			return invalid("it does not understand the fault: %v", err)
		}
		spec.ID = vars["id"]
		f, err := fault.New(spec)
		if err != nil {
			return invalid("it does not understand the fault: %v", err)
		}
		applied, err := local.put(ctx, f)
		if err != nil {
			return cerrdefs.ErrConflict.WithMessage(err.Error())
		}
		if applied.New {
			log.record(ctx, "fault", spec.From, "fault", spec.String())
		}
		return httputils.WriteJSON(w, http.StatusOK, applied)
	}
	remove := func(_ context.Context, w http.ResponseWriter, _ *http.Request, vars map[string]string) error {
		local.remove(vars["id"])
		return httputils.WriteJSON(w, http.StatusOK, struct{}{})
	}
	return []router.Route{router.NewPutRoute(faultsPath+"/{id}", put), router.NewDeleteRoute(faultsPath+"/{id}", remove)}
}
