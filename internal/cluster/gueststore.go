package cluster

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	cerrdefs "github.com/containerd/errdefs"
	gogotypes "github.com/gogo/protobuf/types"
	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/manager/state"
	"github.com/moby/swarmkit/v2/manager/state/raft"
	"github.com/moby/swarmkit/v2/manager/state/store"
	"github.com/moby/swarmkit/v2/template"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/ovnd/ovnd/internal/cluster/inspect"
	"github.com/ovnd/ovnd/internal/cluster/spec"
	"github.com/ovnd/ovnd/internal/label"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/policy"
)

// recordKind is the name of the extension whose resources are ovnd's records. SwarmKit replicates
// resources without looking at them, also in Docker.
const recordKind = "ovnd.guests"

// storeDelay is the pause before a manager whose store is not there yet is asked again.
const storeDelay = 20 * time.Millisecond

// guestStore keeps what guests need in the swarm's store: records, and leases (leases.go). It reads this
// manager's own copy, which needs no quorum, and writes through the leader.
type guestStore struct {
	*localNode
	attachments *attachments
	full        fullSubnets
}

// CheckManager returns Docker's error message if this node is not a manager.
func (g *guestStore) CheckManager() error {
	_, err := g.controlClient()
	return err
}

// HasLeader reports whether this manager knows a leader, or leads a majority, so that its copy of the store is recent.
func (g *guestStore) HasLeader() bool {
	node := g.raftNode()
	if node == nil {
		return false
	}
	r, _ := g.current()
	_, err := node.Leader()
	return err == nil && !r.snapshot().raft.isIsolated()
}

// FollowStore reports records, leases and their changes while this node is a manager, until ctx ends.
// report must not block.
func (g *guestStore) FollowStore(ctx context.Context, report func(model.StoreChange)) {
	g.whileStore(ctx, func(node *raft.Node) {
		g.followStore(ctx, node, report)
		report(model.StoreChange{Reset: true})
	})
}

// whileStore calls follow whenever this node has a store, until ctx ends.
func (g *guestStore) whileStore(ctx context.Context, follow func(*raft.Node)) {
	for ctx.Err() == nil {
		_, changed := g.current()
		if node := g.raftNode(); node != nil {
			follow(node)
			continue
		}
		var soon <-chan time.Time
		if g.IsManager() {
			soon = time.After(storeDelay)
		}
		select {
		case <-ctx.Done():
		case <-changed:
		case <-soon:
		}
	}
}

func (g *guestStore) followStore(ctx context.Context, node *raft.Node, report func(model.StoreChange)) {
	s := node.MemoryStore()
	events, cancel := state.Watch(s.WatchQueue(),
		swarmapi.EventCreateResource{}, swarmapi.EventUpdateResource{}, swarmapi.EventDeleteResource{},
		swarmapi.EventCreateService{}, swarmapi.EventUpdateService{}, swarmapi.EventDeleteService{},
		swarmapi.EventUpdateNetwork{}, swarmapi.EventCreateNetwork{}, swarmapi.EventDeleteNetwork{},
		swarmapi.EventUpdateNode{}, swarmapi.EventDeleteNode{})
	defer cancel()
	all := model.StoreChange{Reset: true, Manager: true}
	s.View(func(tx store.ReadTx) { all.Records, all.Leases = readRecords(tx), readLeases(tx) })
	report(all)
	g.adoptOwn(all.Leases)
	for {
		_, changed := g.current()
		if g.raftNode() != node {
			return
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case ev := <-events:
			s.View(func(tx store.ReadTx) { report(changeOf(tx, ev)) })
		}
	}
}

// changeOf returns the present state of an event's object, so that an event from before the first report
// does no harm.
func changeOf(tx store.ReadTx, ev any) model.StoreChange {
	switch ev := ev.(type) {
	case swarmapi.EventCreateResource:
		return recordChange(tx, ev.Resource)
	case swarmapi.EventUpdateResource:
		return recordChange(tx, ev.Resource)
	case swarmapi.EventDeleteResource:
		return recordChange(tx, ev.Resource)
	case swarmapi.EventCreateService:
		return serviceChange(tx, ev.Service)
	case swarmapi.EventUpdateService:
		return serviceChange(tx, ev.Service)
	case swarmapi.EventDeleteService:
		return serviceChange(tx, ev.Service)
	case swarmapi.EventCreateNetwork:
		return networkChange(ev.Network)
	case swarmapi.EventUpdateNetwork:
		return networkChange(ev.Network)
	case swarmapi.EventDeleteNetwork:
		return networkChange(ev.Network)
	}
	return model.StoreChange{Outline: true}
}

func networkChange(n *swarmapi.Network) model.StoreChange {
	return model.StoreChange{Outline: true, Network: n.Spec.Annotations.Name}
}

func recordChange(tx store.ReadTx, r *swarmapi.Resource) model.StoreChange {
	if r.Kind != recordKind {
		return model.StoreChange{}
	}
	if now := store.GetResource(tx, r.ID); now != nil {
		return model.StoreChange{Records: []model.Record{recordOf(now)}}
	}
	return model.StoreChange{Records: []model.Record{recordOf(r)}, Removed: true}
}

func serviceChange(tx store.ReadTx, s *swarmapi.Service) model.StoreChange {
	if !isLease(s) {
		return model.StoreChange{Outline: true}
	}
	if now := store.GetService(tx, s.ID); now != nil {
		return model.StoreChange{Leases: []model.Lease{leaseOf(now)}}
	}
	return model.StoreChange{Leases: []model.Lease{leaseOf(s)}, Removed: true}
}

func readRecords(tx store.ReadTx) (list []model.Record) {
	resources, _ := store.FindResources(tx, store.ByKind(recordKind)) // it fails only for other selectors
	for _, r := range resources {
		list = append(list, recordOf(r))
	}
	return list
}

func recordOf(r *swarmapi.Resource) model.Record {
	return model.Record{ID: r.ID, Name: r.Annotations.Name, Version: r.Meta.Version.Index, Data: r.Payload.GetValue()}
}

func payload(kind string, data []byte) *gogotypes.Any {
	return &gogotypes.Any{TypeUrl: kind, Value: data}
}

// CreateRecord stores a record, and returns its version. Of several managers that create one name, all
// but one get an error of class "already exists".
func (g *guestStore) CreateRecord(ctx context.Context, name string, data []byte) (version uint64, err error) {
	resp, err := onManager(ctx, g.localNode, func(ctx context.Context, ctl swarmapi.ControlClient) (*swarmapi.CreateResourceResponse, error) {
		return createResource(ctx, ctl, recordKind, name, data)
	})
	if err != nil {
		return 0, storeError(err)
	}
	return resp.Resource.Meta.Version.Index, nil
}

// createResource creates a resource, and the extension of its kind if that is missing.
func createResource(ctx context.Context, ctl swarmapi.ControlClient, kind, name string, data []byte) (*swarmapi.CreateResourceResponse, error) {
	req := &swarmapi.CreateResourceRequest{Annotations: &swarmapi.Annotations{Name: name}, Kind: kind, Payload: payload(kind, data)}
	resp, err := ctl.CreateResource(ctx, req)
	if status.Code(err) != codes.InvalidArgument {
		return resp, err
	}
	_, err = ctl.CreateExtension(ctx, &swarmapi.CreateExtensionRequest{Annotations: &swarmapi.Annotations{Name: kind}})
	if err != nil && status.Code(err) != codes.AlreadyExists {
		return nil, err
	}
	return ctl.CreateResource(ctx, req)
}

// UpdateRecord replaces the data of a record, and returns its new version. The error is of class
// "conflict" if r.Version is not the latest.
func (g *guestStore) UpdateRecord(ctx context.Context, r model.Record) (version uint64, err error) {
	req := &swarmapi.UpdateResourceRequest{ResourceID: r.ID, ResourceVersion: &swarmapi.Version{Index: r.Version}, Payload: payload(recordKind, r.Data)}
	resp, err := onManager(ctx, g.localNode, func(ctx context.Context, ctl swarmapi.ControlClient) (*swarmapi.UpdateResourceResponse, error) {
		return ctl.UpdateResource(ctx, req)
	})
	if err != nil {
		return 0, storeError(err)
	}
	return resp.Resource.Meta.Version.Index, nil
}

// RemoveRecord removes a record, if it exists.
func (g *guestStore) RemoveRecord(ctx context.Context, id string) error {
	_, err := onManager(ctx, g.localNode, func(ctx context.Context, ctl swarmapi.ControlClient) (any, error) {
		return ctl.RemoveResource(ctx, &swarmapi.RemoveResourceRequest{ResourceID: id})
	})
	if isNotFound(err) {
		return nil
	}
	return storeError(err)
}

// storeError gives an error of SwarmKit's control API a class of containerd/errdefs.
func storeError(err error) error {
	text := status.Convert(err).Message()
	switch {
	case err == nil:
		return nil
	case status.Code(err) == codes.AlreadyExists:
		return cerrdefs.ErrAlreadyExists.WithMessage(text)
	case isOutOfSequence(err):
		return cerrdefs.ErrConflict.WithMessage(text)
	case isNotFound(err):
		return cerrdefs.ErrNotFound.WithMessage(text)
	case status.Code(err) == codes.DeadlineExceeded, errors.Is(err, context.DeadlineExceeded):
		return unavailable("No leader has answered in time: the managers may be electing one. \"ovnd status\" says whether enough of them are online.")
	}
	return unavailable(text)
}

// Outline returns the networks, services and managers in this manager's copy of the store. It is empty on
// a worker.
func (g *guestStore) Outline() *model.Outline {
	o, node := new(model.Outline), g.raftNode()
	if node == nil {
		return o
	}
	ownID, addrs := g.NodeID(), make(map[string]string)
	for _, m := range node.GetMemberlist() {
		addrs[m.NodeID] = m.Addr
	}
	// These fail only for other selectors. Their results are sorted by ID.
	node.MemoryStore().View(func(tx store.ReadTx) {
		networks, _ := store.FindNetworks(tx, store.All)
		for _, n := range networks {
			if nw, err := spec.NetworkFromAPI(n); err == nil {
				o.Networks = append(o.Networks, nw)
			}
		}
		services, _ := store.FindServices(tx, store.ByRuntime("container"))
		self := store.GetNode(tx, ownID)
		for _, s := range services {
			o.Services = append(o.Services, outlineOf(s, self))
		}
		nodes, _ := store.FindNodes(tx, store.All)
		for _, n := range nodes {
			outlineNode(o, n, addrs[n.ID])
		}
	})
	slices.SortFunc(o.Services, func(a, b model.ServiceOutline) int { return cmp.Compare(a.Name, b.Name) })
	return o
}

// outlineNode adds a node to an outline. addr is that of a manager.
func outlineNode(o *model.Outline, n *swarmapi.Node, addr string) {
	isDocker := inspect.EngineLabel(n, spec.LabelOvnd) != "true"
	o.HasDockerNodes = o.HasDockerNodes || isDocker && isUp(n)
	if n.Role == swarmapi.NodeRoleManager {
		o.Managers = append(o.Managers, model.ManagerOutline{ID: n.ID, Hostname: spec.Hostname(n), Addr: addr, Down: isDown(n), IsDocker: isDocker})
	}
}

// filledEnv returns a service's variables as a task in slot 1 on node would have them. The service's ID
// stands for the task's. node may be nil.
func filledEnv(s *swarmapi.Service, node *swarmapi.Node) []string {
	task := &swarmapi.Task{ID: s.ID, ServiceID: s.ID, Slot: 1, ServiceAnnotations: s.Spec.Annotations}
	var description *swarmapi.NodeDescription
	if node != nil && node.Description != nil && node.Description.Platform != nil {
		task.NodeID, description = node.ID, node.Description
	}
	ctx := template.NewContext(description, task)
	env := slices.Clone(s.Spec.Task.GetContainer().Env)
	for i, kv := range env {
		if name, value, _ := strings.Cut(kv, "="); strings.Contains(value, "{{") {
			value, _ = ctx.Expand(value) // a template that fails stays as it is, and no task runs
			env[i] = name + "=" + value
		}
	}
	return env
}

func outlineOf(s *swarmapi.Service, self *swarmapi.Node) model.ServiceOutline {
	c := s.Spec.Task.GetContainer()
	o := model.ServiceOutline{
		ID: s.ID, Name: s.Spec.Annotations.Name, Image: c.Image, Hostname: c.Hostname, Env: filledEnv(s, self),
		Labels: s.Spec.Annotations.Labels, Networks: make(map[string]model.ServiceNetwork),
	}
	o.HasRules = policy.Guards(s.Spec.Annotations.Labels)
	o.Sidecar = spec.IsSidecar(c.Image)
	o.HasHealthCmd = c.Healthcheck != nil && len(c.Healthcheck.Test) > 1
	o.Balance = label.Balance.Of(s.Spec.Annotations.Labels)
	o.Way = label.VIP.Of(s.Spec.Annotations.Labels)
	for _, n := range slices.Concat(s.Spec.Task.Networks, s.Spec.Networks) {
		o.Networks[n.Target] = model.ServiceNetwork{Aliases: n.Aliases}
	}
	if s.Endpoint == nil {
		return o
	}
	for _, vip := range s.Endpoint.VirtualIPs {
		o.Networks[vip.NetworkID] = model.ServiceNetwork{VIP: allocatedAddr(vip.Addr), Aliases: o.Networks[vip.NetworkID].Aliases}
	}
	for _, p := range s.Endpoint.Ports {
		port := directory.Port{Name: p.Name, Protocol: directory.Protocol(p.Protocol), Target: uint16(p.TargetPort), Published: uint16(p.PublishedPort)}
		if p.PublishMode == swarmapi.PublishModeIngress {
			o.Ports = append(o.Ports, port)
		} else {
			o.HostPorts = append(o.HostPorts, port)
		}
	}
	return o
}
