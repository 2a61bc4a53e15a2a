package cluster

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	cerrdefs "github.com/containerd/errdefs"
	gogotypes "github.com/gogo/protobuf/types"
	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/identity"
	"github.com/moby/swarmkit/v2/manager/state/store"

	"github.com/ovnd/ovnd/internal/cluster/spec"
	"github.com/ovnd/ovnd/internal/model"
)

// A lease is a service without tasks, whose VIPs are the leased addresses. Unlike an attachment it needs
// neither a node nor an attachable network, and any leader allocates it, also Docker's. Its runtime is not
// "container", so no version of Docker or ovnd lists it.
const leaseKind = "ovnd.lease"

const (
	// ownLeasePrefix and the node's ID begin the names of leases for a manager's own sandboxes.
	ownLeasePrefix = "ovnd-own-"
	// ownLeaseTask and a lease's ID make the TaskID of such an Attachment.
	ownLeaseTask = "lease:"
	// leasePoll is the time between two looks at a lease that is being allocated.
	leasePoll = 2 * time.Millisecond
)

func isLease(s *swarmapi.Service) bool {
	generic := s.Spec.Task.GetGeneric()
	return generic != nil && generic.Kind == leaseKind
}

func leaseOf(s *swarmapi.Service) model.Lease {
	l := model.Lease{ID: s.ID, Name: s.Spec.Annotations.Name, Data: s.Spec.Task.GetGeneric().Payload.GetValue()}
	l.Created, _ = gogotypes.TimestampFromProto(s.Meta.CreatedAt)
	l.Ingress = s.Spec.Endpoint != nil && len(s.Spec.Endpoint.Ports) > 0
	for _, n := range s.Spec.Task.Networks {
		l.Networks = append(l.Networks, n.Target)
	}
	if s.Endpoint == nil {
		return l
	}
	l.Addrs = make(map[string]netip.Prefix)
	for _, vip := range s.Endpoint.VirtualIPs {
		if addr, err := netip.ParsePrefix(vip.Addr); err == nil {
			l.Addrs[vip.NetworkID] = addr
		}
	}
	return l
}

func readLeases(tx store.ReadTx) (list []model.Lease) {
	services, _ := store.FindServices(tx, store.ByRuntime(leaseKind)) // it fails only for other selectors
	for _, s := range services {
		list = append(list, leaseOf(s))
	}
	return list
}

func leaseSpec(l model.Lease) *swarmapi.ServiceSpec {
	s := &swarmapi.ServiceSpec{
		Annotations: swarmapi.Annotations{Name: l.Name},
		Task:        swarmapi.TaskSpec{Runtime: &swarmapi.TaskSpec_Generic{Generic: &swarmapi.GenericRuntimeSpec{Kind: leaseKind, Payload: payload(leaseKind, l.Data)}}},
		Mode:        &swarmapi.ServiceSpec_Replicated{Replicated: &swarmapi.ReplicatedService{}},
	}
	for _, id := range l.Networks {
		s.Task.Networks = append(s.Task.Networks, &swarmapi.NetworkAttachmentConfig{Target: id})
	}
	if l.Ingress {
		// Only a published port gets an address there. Without tasks no node opens it, and SCTP keeps it
		// out of the users' way.
		s.Endpoint = &swarmapi.EndpointSpec{Ports: []*swarmapi.PortConfig{{Protocol: swarmapi.ProtocolSCTP, TargetPort: 1}}}
	}
	return s
}

var errSlowAllocation = cerrdefs.ErrUnavailable.WithMessage("the leading manager is busy, and has allocated no address yet: try again")

// CreateLease returns a lease when this manager's copy of the store has its addresses. Of several managers
// that create one name, all but one get an error of class "already exists". A full subnet is a [model.FullError].
//
// If the allocation takes too long, the lease stays and the result has its ID. Removing and creating it again would
// give a busy leader more work.
func (g *guestStore) CreateLease(ctx context.Context, l model.Lease) (model.Lease, error) {
	// A count reads the whole swarm, so it comes first only if the last one found a subnet of this lease full.
	if g.full.known(l) != nil {
		if err := g.checkRoom(ctx, l); err != nil {
			return l, err
		}
	}
	resp, err := onManager(ctx, g.localNode, func(ctx context.Context, ctl swarmapi.ControlClient) (*swarmapi.CreateServiceResponse, error) {
		return ctl.CreateService(ctx, &swarmapi.CreateServiceRequest{Spec: leaseSpec(l)})
	})
	if err != nil {
		return l, storeError(err)
	}
	l.ID = resp.Service.ID
	var full error
	for range allocateTimeout / allocationTime {
		if allocated, ok := g.awaitAddrs(ctx, l.ID); ok { // also after a check: this lease may have taken the last address
			return allocated, nil
		}
		if full != nil {
			return l, errors.Join(full, g.abandonLease(ctx, l.ID))
		}
		full = g.checkRoom(ctx, l)
	}
	return l, errSlowAllocation
}

// awaitAddrs waits up to allocationTime for the addresses of a lease.
func (g *guestStore) awaitAddrs(ctx context.Context, id string) (l model.Lease, ok bool) {
	for end, pause := time.Now().Add(allocationTime), leasePoll; time.Now().Before(end) && ctx.Err() == nil; pause += pause / 8 {
		var s *swarmapi.Service
		if node := g.raftNode(); node != nil {
			node.MemoryStore().View(func(tx store.ReadTx) { s = store.GetService(tx, id) })
		}
		if s != nil && s.Endpoint != nil {
			return leaseOf(s), true
		}
		time.Sleep(pause)
	}
	return l, false
}

// abandonLease removes a lease, even if ctx has ended.
func (g *guestStore) abandonLease(ctx context.Context, id string) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), detachTimeout)
	defer cancel()
	return g.RemoveLease(ctx, id)
}

// RemoveLease releases the addresses of a lease, if it exists.
func (g *guestStore) RemoveLease(ctx context.Context, id string) error { return g.removeLease(ctx, id) }

func (l *localNode) removeLease(ctx context.Context, id string) error {
	_, err := onManager(ctx, l, func(ctx context.Context, ctl swarmapi.ControlClient) (any, error) {
		return ctl.RemoveService(ctx, &swarmapi.RemoveServiceRequest{ServiceID: id})
	})
	if isNotFound(err) {
		return nil
	}
	return storeError(err)
}

// LeaseOwn returns an address for this manager on a network, attachable or not, given by ID or name.
// DetachNetwork releases it.
func (g *guestStore) LeaseOwn(ctx context.Context, network string) (model.Attachment, error) {
	nw, err := onManager(ctx, g.localNode, func(ctx context.Context, ctl swarmapi.ControlClient) (model.Network, error) {
		all, err := spec.NewSwarm(ctx, ctl).Networks()
		if err != nil {
			return model.Network{}, err
		}
		n, err := spec.PickNetwork(usersOnly(all), network)
		if err != nil {
			return model.Network{}, err
		}
		return spec.NetworkFromAPI(n)
	})
	if err != nil {
		return model.Attachment{}, err
	}
	l, err := g.CreateLease(ctx, model.Lease{
		Name: ownLeasePrefix + g.NodeID() + "-" + identity.NewID(), Networks: []string{nw.ID}, Data: fmt.Appendf(nil, `{"Manager":%q}`, g.NodeID()),
	})
	if err != nil && l.ID != "" { // the next attempt has another name
		err = errors.Join(err, g.abandonLease(ctx, l.ID))
	}
	if err != nil {
		return model.Attachment{}, fmt.Errorf("network %s: %w", nw.Name, err)
	}
	att := model.Attachment{TaskID: ownLeaseTask + l.ID, Network: nw, Addrs: []netip.Prefix{l.Addrs[nw.ID]}}
	g.attachments.add(att)
	return att, nil
}

// adoptOwn reports the own leases of an earlier run as attachments, so that the node releases those that
// no sandbox has.
func (g *guestStore) adoptOwn(leases []model.Lease) {
	for _, l := range leases {
		att := model.Attachment{TaskID: ownLeaseTask + l.ID, Restored: true}
		if strings.HasPrefix(l.Name, ownLeasePrefix+g.NodeID()+"-") && !g.attachments.known(att.TaskID) {
			g.hooks.AttachmentAssigned(att)
		}
	}
}

// removeGuestLeases releases the addresses of guests on a network that no service uses: a sleeping laptop
// must not keep a stack from being removed.
func removeGuestLeases(ctx context.Context, ctl swarmapi.ControlClient, n *swarmapi.Network) error {
	sw := spec.NewSwarm(ctx, ctl)
	services, err := sw.Services()
	if err != nil {
		return err
	}
	var leases []*swarmapi.Service
	for _, s := range services {
		switch {
		case !slices.ContainsFunc(slices.Concat(s.Spec.Task.Networks, s.Spec.Networks), func(na *swarmapi.NetworkAttachmentConfig) bool { return na.Target == n.ID }):
		case !isLease(s):
			return inUse(n, "service "+s.Spec.Annotations.Name)
		case strings.HasPrefix(s.Spec.Annotations.Name, ownLeasePrefix):
			return inUse(n, `a manager's proxy, or a command of "ovnd run --replace"`)
		default:
			leases = append(leases, s)
		}
	}
	if err := checkNoAttachments(ctx, ctl, n); err != nil {
		return err
	}
	for _, s := range leases {
		if _, err := ctl.RemoveService(ctx, &swarmapi.RemoveServiceRequest{ServiceID: s.ID}); err != nil && !isNotFound(err) {
			return err
		}
	}
	return nil
}

// checkNoAttachments returns an error if a container or a command of a member is on a network.
func checkNoAttachments(ctx context.Context, ctl swarmapi.ControlClient, n *swarmapi.Network) error {
	resp, err := ctl.ListTasks(ctx, &swarmapi.ListTasksRequest{Filters: &swarmapi.ListTasksRequest_Filters{Runtimes: []string{"attachment"}}})
	if err != nil {
		return err
	}
	for _, t := range resp.Tasks {
		if t.Status.State <= swarmapi.TaskStateRunning && len(t.Spec.Networks) > 0 && t.Spec.Networks[0].Target == n.ID {
			return inUse(n, taskName(ctx, ctl, t))
		}
	}
	return nil
}
