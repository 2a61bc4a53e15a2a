package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/moby/moby/api/types/network"
	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/v2/daemon/cluster/convert"
	"github.com/moby/moby/v2/daemon/server/swarmbackend"
	"github.com/moby/moby/v2/errdefs"
	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/identity"
	"github.com/moby/swarmkit/v2/manager/state/store"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc/status"

	"github.com/ovnd/ovnd/internal/cluster/spec"
	"github.com/ovnd/ovnd/internal/cluster/volumes"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/policy"
	"github.com/ovnd/ovnd/internal/text/printable"
)

// serviceAPI manages the swarm's services and their tasks.
type serviceAPI struct {
	*localNode
	fixing sync.Mutex // held from the check of fixed addresses until their service is stored
}

// GetServices lists services. Filters: name and id (prefixes), label, mode, runtime.
func (a *serviceAPI) GetServices(opts swarmbackend.ServiceListOptions) ([]swarm.Service, error) {
	accepted := map[string]bool{"name": true, "id": true, "label": true, "mode": true, "runtime": true}
	if err := opts.Filters.Validate(accepted); err != nil {
		return nil, err
	}
	runtimes := opts.Filters.Get("runtime")
	if len(runtimes) == 0 {
		runtimes = []string{string(swarm.RuntimeContainer)}
	}
	f := &swarmapi.ListServicesRequest_Filters{
		NamePrefixes: opts.Filters.Get("name"),
		IDPrefixes:   opts.Filters.Get("id"),
		Labels:       labelFilters(opts.Filters.Get("label")),
		Runtimes:     runtimes,
	}
	return onManager(context.Background(), a.localNode, func(ctx context.Context, ctl swarmapi.ControlClient) ([]swarm.Service, error) {
		resp, err := ctl.ListServices(ctx, &swarmapi.ListServicesRequest{Filters: f})
		if err != nil {
			return nil, err
		}
		services := make([]swarm.Service, 0, len(resp.Services))
		for _, s := range resp.Services {
			if opts.Filters.Contains("mode") && !opts.Filters.ExactMatch("mode", serviceMode(s)) {
				continue
			}
			svc, err := convert.ServiceFromGRPC(*s)
			if err != nil {
				return nil, err
			}
			spec.ShowDeployed(&svc.Spec)
			services = append(services, svc)
		}
		if err := a.withOwnPorts(ctx, ctl).ShowStandIns(services); err != nil {
			return nil, err
		}
		if opts.Status {
			err = addStatuses(ctx, ctl, services)
		}
		return services, err
	})
}

func serviceMode(s *swarmapi.Service) string {
	switch s.Spec.GetMode().(type) {
	case *swarmapi.ServiceSpec_Global:
		return "global"
	case *swarmapi.ServiceSpec_ReplicatedJob:
		return "replicated-job"
	case *swarmapi.ServiceSpec_GlobalJob:
		return "global-job"
	}
	return "replicated"
}

// addStatuses adds the numbers of tasks that `service ls` shows.
func addStatuses(ctx context.Context, ctl swarmapi.ControlClient, services []swarm.Service) error {
	if len(services) == 0 {
		return nil
	}
	byID := make(map[string]*swarm.Service, len(services))
	ids := make([]string, len(services))
	for i := range services {
		ids[i] = services[i].ID
		byID[ids[i]] = &services[i]
	}
	resp, err := ctl.ListServiceStatuses(ctx, &swarmapi.ListServiceStatusesRequest{Services: ids})
	if err != nil {
		return err
	}
	for _, st := range resp.Statuses {
		if svc := byID[st.ServiceID]; svc != nil {
			svc.ServiceStatus = &swarm.ServiceStatus{
				RunningTasks:   st.RunningTasks,
				DesiredTasks:   st.DesiredTasks,
				CompletedTasks: st.CompletedTasks,
			}
		}
	}
	return subtractLost(ctx, ctl, ids, byID)
}

// subtractLost subtracts the tasks on nodes that are down. SwarmKit counts them as
// running, together with their replacements: Docker shows 7/5.
func subtractLost(ctx context.Context, ctl swarmapi.ControlClient, ids []string, byID map[string]*swarm.Service) error {
	nodes, err := ctl.ListNodes(ctx, &swarmapi.ListNodesRequest{})
	if err != nil {
		return err
	}
	var down []string
	for _, n := range nodes.Nodes {
		if n.Status.State == swarmapi.NodeStatus_DOWN {
			down = append(down, n.ID)
		}
	}
	if len(down) == 0 {
		return nil
	}
	tasks, err := ctl.ListTasks(ctx, &swarmapi.ListTasksRequest{Filters: &swarmapi.ListTasksRequest_Filters{ServiceIDs: ids, NodeIDs: down}})
	if err != nil {
		return err
	}
	for _, t := range tasks.Tasks {
		// The counts of jobs do not include earlier runs.
		st := byID[t.ServiceID].ServiceStatus
		if t.Status.State == swarmapi.TaskStateRunning && t.JobIteration == nil && st.RunningTasks > 0 {
			st.RunningTasks--
		}
	}
	return nil
}

// GetService returns the service with this ID, name or unique ID prefix.
func (a *serviceAPI) GetService(input string, insertDefaults bool) (swarm.Service, error) {
	return onManager(context.Background(), a.localNode, func(ctx context.Context, ctl swarmapi.ControlClient) (swarm.Service, error) {
		s, err := serviceKind.find(ctx, ctl, input)
		if err != nil {
			return swarm.Service{}, err
		}
		if insertDefaults {
			resp, err := ctl.GetService(ctx, &swarmapi.GetServiceRequest{ServiceID: s.ID, InsertDefaults: true})
			if err != nil {
				return swarm.Service{}, err
			}
			s = resp.Service
		}
		svc, err := convert.ServiceFromGRPC(*s)
		if err != nil {
			return svc, err
		}
		spec.ShowDeployed(&svc.Spec)
		shown := []swarm.Service{svc}
		err = a.withOwnPorts(ctx, ctl).ShowStandIns(shown)
		return shown[0], err
	})
}

// RemoveService removes the service with this ID, name or unique ID prefix.
func (a *serviceAPI) RemoveService(input string) error {
	return serviceKind.change(a.localNode, input, func(ctx context.Context, ctl swarmapi.ControlClient, found *swarmapi.Service) (any, error) {
		return ctl.RemoveService(ctx, &swarmapi.RemoveServiceRequest{ServiceID: found.ID})
	})
}

// GetTasks lists the tasks of services. Like Docker it omits network attachments.
func (a *serviceAPI) GetTasks(opts swarmbackend.TaskListOptions) ([]swarm.Task, error) {
	accepted := map[string]bool{
		"name": true, "id": true, "label": true, "service": true, "node": true,
		"desired-state": true, "_up-to-date": true, "runtime": true,
	}
	if err := opts.Filters.Validate(accepted); err != nil {
		return nil, err
	}
	f := &swarmapi.ListTasksRequest_Filters{
		NamePrefixes: opts.Filters.Get("name"),
		IDPrefixes:   opts.Filters.Get("id"),
		Labels:       labelFilters(opts.Filters.Get("label")),
		UpToDate:     len(opts.Filters.Get("_up-to-date")) != 0,
		Runtimes:     opts.Filters.Get("runtime"),
	}
	if len(f.Runtimes) == 0 {
		f.Runtimes = []string{string(swarm.RuntimeContainer), ""}
	}
	for _, s := range opts.Filters.Get("desired-state") {
		state, ok := swarmapi.TaskState_value[strings.ToUpper(s)]
		if !ok {
			return nil, invalid("Invalid desired-state filter: '%s'", s)
		}
		f.DesiredStates = append(f.DesiredStates, swarmapi.TaskState(state))
	}
	return onManager(context.Background(), a.localNode, func(ctx context.Context, ctl swarmapi.ControlClient) ([]swarm.Task, error) {
		if err := addIDs(ctx, ctl, f, opts.Filters.Get("service"), opts.Filters.Get("node")); err != nil {
			return nil, err
		}
		found, err := listTasks(ctx, ctl, *f)
		if err != nil {
			return nil, err
		}
		if err := cmp.Or(explainWaiting(ctx, ctl, found), explainDisks(ctx, ctl, found)); err != nil {
			return nil, err
		}
		volumes.ExplainMoved(found)
		tasks := make([]swarm.Task, 0, len(found))
		for _, t := range found {
			task, err := taskFromAPI(t)
			if err != nil {
				return nil, err
			}
			tasks = append(tasks, task)
		}
		return tasks, nil
	})
}

// taskFromAPI converts a task. Its node has chosen the texts of its status.
func taskFromAPI(t *swarmapi.Task) (swarm.Task, error) {
	task, err := convert.TaskFromGRPC(*t)
	printable.Fields(&task.Status)
	return task, err
}

// addIDs adds services and nodes, given by name or ID, to the filter by ID.
func addIDs(ctx context.Context, ctl swarmapi.ControlClient, f *swarmapi.ListTasksRequest_Filters, services, nodes []string) error {
	for _, input := range services {
		s, err := serviceKind.find(ctx, ctl, input)
		if err != nil {
			return err
		}
		f.ServiceIDs = append(f.ServiceIDs, s.ID)
	}
	for _, input := range nodes {
		n, err := nodeKind.find(ctx, ctl, input)
		if err != nil {
			return err
		}
		f.NodeIDs = append(f.NodeIDs, n.ID)
	}
	return nil
}

// GetTask returns the task with this ID, name or unique ID prefix.
func (a *serviceAPI) GetTask(input string) (swarm.Task, error) {
	return onManager(context.Background(), a.localNode, func(ctx context.Context, ctl swarmapi.ControlClient) (swarm.Task, error) {
		t, err := taskKind.find(ctx, ctl, input)
		if err == nil {
			err = explainWaiting(ctx, ctl, []*swarmapi.Task{t})
		}
		if err != nil {
			return swarm.Task{}, err
		}
		volumes.ExplainMoved([]*swarmapi.Task{t})
		showDeferred(t)
		showDraining(t, time.Now())
		return taskFromAPI(t)
	})
}

// CreateService creates a service. Networks are given by name or ID. [Admission.PinImage]
// decides whether to pin the image; the last argument has no effect.
func (a *serviceAPI) CreateService(wanted swarm.ServiceSpec, encodedAuth string, _ bool) (*swarm.ServiceCreateResponse, error) {
	defer a.lockFixedAddrs(&wanted)()
	return onManager(context.Background(), a.localNode, func(ctx context.Context, ctl swarmapi.ControlClient) (*swarm.ServiceCreateResponse, error) {
		s, warnings, err := a.serviceSpec(ctx, ctl, a.withOwnPorts(ctx, ctl), spec.Request{Spec: wanted, EncodedRegistryAuth: encodedAuth})
		if err != nil {
			return nil, err
		}
		resp, err := ctl.CreateService(ctx, &swarmapi.CreateServiceRequest{Spec: s})
		if err != nil {
			return nil, err
		}
		return &swarm.ServiceCreateResponse{ID: resp.Service.ID, Warnings: warnings}, nil
	})
}

// UpdateService changes the service with this ID, name or unique ID prefix. version is
// the version of the service that the caller read. A rollback ignores wanted.
func (a *serviceAPI) UpdateService(input string, version uint64, wanted swarm.ServiceSpec, opts swarmbackend.ServiceUpdateOptions, _ bool) (*swarm.ServiceUpdateResponse, error) {
	rollback := swarmapi.UpdateServiceRequest_NONE
	switch opts.Rollback {
	case "", "none":
	case "previous":
		rollback = swarmapi.UpdateServiceRequest_PREVIOUS
	default:
		return nil, invalid("unrecognized rollback option %s", opts.Rollback)
	}
	defer a.lockFixedAddrs(&wanted)()
	return onManager(context.Background(), a.localNode, func(ctx context.Context, ctl swarmapi.ControlClient) (*swarm.ServiceUpdateResponse, error) {
		current, err := serviceKind.find(ctx, ctl, input)
		if err != nil {
			return nil, err
		}
		req := spec.Request{Spec: wanted, Current: current, EncodedRegistryAuth: opts.EncodedRegistryAuth, AuthFrom: opts.RegistryAuthFrom}
		req.Rollback = rollback == swarmapi.UpdateServiceRequest_PREVIOUS
		s, warnings, err := a.serviceSpec(ctx, ctl, a.withOwnPorts(ctx, ctl), req)
		if err != nil {
			return nil, err
		}
		if first := spec.ClosedFirst(s, current); first != nil && !req.Rollback {
			stored, err := ctl.UpdateService(ctx, &swarmapi.UpdateServiceRequest{ServiceID: current.ID, Spec: first, ServiceVersion: &swarmapi.Version{Index: version}})
			if err != nil {
				return nil, err
			}
			version = stored.Service.Meta.Version.Index
		}
		_, err = ctl.UpdateService(ctx, &swarmapi.UpdateServiceRequest{
			ServiceID:      current.ID,
			Spec:           s,
			ServiceVersion: &swarmapi.Version{Index: version},
			Rollback:       rollback,
		})
		if err != nil {
			return nil, err
		}
		return &swarm.ServiceUpdateResponse{Warnings: warnings}, nil
	})
}

// withOwnPorts returns a view of the swarm that also knows which ports this node's containers and other programs have.
func (a *serviceAPI) withOwnPorts(ctx context.Context, ctl swarmapi.ControlClient) *spec.Swarm {
	sw := spec.NewSwarm(ctx, ctl)
	sw.OwnPorts = func() (string, directory.FallbackMachine) { return a.NodeID(), a.host.FallbackPorts() }
	return sw
}

// serviceSpec converts and checks the spec of a service.
func (a *serviceAPI) serviceSpec(ctx context.Context, ctl swarmapi.ControlClient, sw *spec.Swarm, req spec.Request) (*swarmapi.ServiceSpec, []string, error) {
	m := spec.Manager{Host: a.host, NodeID: a.NodeID(), Node: a.nodeDescription(), Volumes: a.finder, ForTests: a.cfg.ForTests}
	s, warnings, err := m.Service(ctx, sw, req)
	if err != nil {
		return nil, nil, err
	}
	if req.Current != nil && !req.Rollback {
		if a.view(func(tx store.ReadTx) { err = volumes.CheckUpdate(tx, req.Current.ID, s) }); err != nil {
			return nil, nil, err
		}
	}
	check := fixedAddrCheck{ctl: ctl, sw: sw, spec: s, current: req.Current}
	if req.Rollback && req.Current.PreviousSpec != nil {
		check.spec = req.Current.PreviousSpec.Copy()
	}
	more, err := check.run(ctx)
	return s, append(warnings, more...), err
}

// parallelChecks limits the services of a stack that are checked at once. Each may ask a registry.
const parallelChecks = 8

// CheckStack returns all reasons why the swarm would refuse the networks and services of a stack. It changes nothing.
func (a *serviceAPI) CheckStack(ctx context.Context, req model.StackCheck) error {
	ctl, err := a.controlClient()
	if err != nil {
		return err
	}
	sw := spec.NewSwarm(ctx, ctl)
	explainLeader := a.leaderExplainer(ctx)
	existing, err := sw.Services()
	if err != nil {
		return explainLeader(err)
	}
	if err := assumeNetworks(sw, req.Networks); err != nil {
		return invalid("%v", err)
	}
	remaining := slices.DeleteFunc(slices.Clone(existing), func(s *swarmapi.Service) bool { return slices.Contains(req.Removed, s.Spec.Annotations.Name) })
	sw.Services = func() ([]*swarmapi.Service, error) { return remaining, nil }
	errs := make([]error, len(req.Services), len(req.Services)+2)
	var group errgroup.Group
	group.SetLimit(parallelChecks)
	for i, s := range req.Services {
		group.Go(func() error {
			if err := a.checkService(ctx, sw, s, existing); err != nil {
				prefix := "service " + s.Spec.Name + ": "
				errs[i] = errors.New(prefix + strings.ReplaceAll(status.Convert(err).Message(), "\n", "\n"+prefix))
			}
			return nil
		})
	}
	_ = group.Wait() // the errors are in errs
	return errdefs.InvalidParameter(errors.Join(append(errs, checkStackPorts(req, remaining), checkStackAddrs(req))...))
}

// assumeNetworks checks requests for networks, and adds the networks to a view of the swarm.
func assumeNetworks(sw *spec.Swarm, requests []network.CreateRequest) error {
	nets, err := sw.Networks()
	if err != nil {
		return err
	}
	for _, req := range requests {
		_, err := checkNetworkRequest(&req)
		if err == nil {
			err = cmp.Or(checkNetworkConflicts(&req, nets), checkEncryptable(&req, sw))
		}
		if err != nil {
			return fmt.Errorf("network %s: %w", req.Name, err)
		}
		nets = append(nets, &swarmapi.Network{ID: identity.NewID(), Spec: convert.BasicNetworkCreateToGRPC(req)})
	}
	sw.Networks = func() ([]*swarmapi.Network, error) { return nets, nil }
	return nil
}

// checkService makes the checks of CreateService or UpdateService, except that for ports in use.
func (a *serviceAPI) checkService(ctx context.Context, sw *spec.Swarm, wanted model.StackService, existing []*swarmapi.Service) error {
	req := spec.Request{Spec: wanted.Spec, EncodedRegistryAuth: wanted.EncodedRegistryAuth, FromFile: true}
	if i := slices.IndexFunc(existing, func(s *swarmapi.Service) bool { return strings.EqualFold(s.Spec.Annotations.Name, wanted.Spec.Name) }); i >= 0 {
		req.Current = existing[i]
	}
	_, err := onManager(ctx, a.localNode, func(ctx context.Context, ctl swarmapi.ControlClient) (any, error) {
		s, _, err := a.serviceSpec(ctx, ctl, sw, req)
		if err == nil && req.Current != nil {
			err = checkSuccessor(req.Current, s)
		}
		if err != nil {
			return nil, err
		}
		// SwarmKit has no call that only validates. But it validates an update before it looks for the service.
		_, err = ctl.UpdateService(ctx, &swarmapi.UpdateServiceRequest{ServiceID: identity.NewID(), ServiceVersion: &swarmapi.Version{}, Spec: s})
		if isNotFound(err) {
			return nil, nil
		}
		return nil, err
	})
	return err
}

// checkSuccessor returns an error if a stack cannot update a service to a spec.
func checkSuccessor(current *swarmapi.Service, s *swarmapi.ServiceSpec) error {
	have, want := &current.Spec.Annotations, &s.Annotations
	if have.Name != want.Name || have.Labels[policy.LabelStack] != want.Labels[policy.LabelStack] {
		return fmt.Errorf("the service %s exists, and does not belong to this stack: remove it, or choose another name", have.Name)
	}
	if from, to := serviceMode(current), serviceMode(&swarmapi.Service{Spec: *s}); from != to {
		return fmt.Errorf(`its mode cannot change from %s to %s: remove it first, with "docker service rm %s"`, from, to, have.Name)
	}
	return nil
}

// checkStackPorts returns an error if two services would publish one port after a deployment. In host mode they may.
func checkStackPorts(req model.StackCheck, existing []*swarmapi.Service) error {
	ports := make(map[string][]swarm.PortConfig) // by service
	for _, s := range existing {
		if shown, err := convert.ServiceFromGRPC(*s); err == nil {
			ports[shown.Spec.Name] = shown.Endpoint.Ports
		}
	}
	for _, s := range req.Services {
		delete(ports, s.Spec.Name)
	}
	for _, s := range req.Services {
		if s.Spec.EndpointSpec == nil {
			continue
		}
		own := make(map[uint32][]swarm.PortConfig) // by published port
		for _, p := range s.Spec.EndpointSpec.Ports {
			own[p.PublishedPort] = append(own[p.PublishedPort], p)
		}
		for other, taken := range ports {
			for _, t := range taken {
				if slices.ContainsFunc(own[t.PublishedPort], func(p swarm.PortConfig) bool { return portsCollide(p, t) }) {
					return fmt.Errorf("service %s: port %d is already in use by service %s: publish another one", s.Spec.Name, t.PublishedPort, other)
				}
			}
		}
		ports[s.Spec.Name] = s.Spec.EndpointSpec.Ports
	}
	return nil
}

func portsCollide(a, b swarm.PortConfig) bool {
	isSame := a.PublishedPort != 0 && a.PublishedPort == b.PublishedPort && cmp.Or(a.Protocol, network.TCP) == cmp.Or(b.Protocol, network.TCP)
	bothOnHost := a.PublishMode == swarm.PortConfigPublishModeHost && b.PublishMode == swarm.PortConfigPublishModeHost
	return isSame && !bothOnHost
}
