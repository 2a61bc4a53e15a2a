package cluster

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"net/netip"
	"reflect"
	"slices"

	gogotypes "github.com/gogo/protobuf/types"
	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/manager/allocator/networkallocator"
	"github.com/moby/swarmkit/v2/manager/state/store"

	"github.com/ovnd/ovnd/internal/cluster/spec"
	"github.com/ovnd/ovnd/internal/cluster/volumes"
	"github.com/ovnd/ovnd/internal/label"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
)

/* Fixed addresses of services

A service can ask for a fixed address on a network, as ipv4_address in a Compose file does. That is the address to which
the service's name resolves: its VIP, or the address of its only task if the name leads there (namesTask). The spec
carries it in the driver option [model.OptionFixedAddr], of which SwarmKit knows nothing. With stable slots it is the
address of slot 1, and the addresses of all slots are fixed too (slots_addresses.go).

moby's allocator treats an address that a VIP or a task already has as a request, so requestVIPs and requestAddrs only
fill it in. But a request is not enough. While no task has the address, as during an update, the allocator could give it
to any other task, service or node. Nor can the address stay allocated meanwhile: the allocator would then refuse the
owner's request too. So the wrapper in addresses.go takes three steps whenever an address is chosen:

 1. holdFixed allocates all free fixed addresses of the networks to a dummy task, except those that are being requested.
 2. moby's allocator chooses among the remaining addresses.
 3. The dummy task's addresses are released.

SwarmKit calls the allocator from one goroutine, so no other allocation sees these holds. The list of fixed addresses,
addressBook.fixed, exists only in the leader's memory. IsServiceAllocated builds it from the services that SwarmKit asks
about.

Three cases need more:

  - A new task waits in state NEW while its predecessor has the address. If the predecessor's node is down,
    releaseLostAddrs ends that wait.
  - An earlier leader that ignores the option may have given the service another VIP. The running tasks announce that
    VIP, so it stays until an update replaces them (fixedService.inherited).
  - A stack may create the service with the fixed address last, when its other services could have taken the address.
    ReserveAddresses first creates a lease (leases.go), a service that only lists the addresses so that they are held.

fixedaddrs_check.go checks a spec's addresses before they get here. */

const (
	// holderID is the owner of the addresses that the allocator holds for a moment.
	holderID = "ovnd-holder"
	// reservationPrefix begins the name of the lease that is a stack's [model.Reservation].
	reservationPrefix = "ovnd-reserved-"
)

// errAddrTaken keeps a task in state NEW, usually until its predecessor has ended.
var errAddrTaken = errors.New("the task waits for its fixed address")

// A networkAddr is an address on the network of an ID.
type networkAddr struct {
	network string
	addr    netip.Addr
}

// fixedAddrs returns the valid fixed addresses of a spec.
func fixedAddrs(t *swarmapi.TaskSpec) (list []networkAddr) {
	for _, na := range t.Networks {
		if addr, err := netip.ParseAddr(na.DriverAttachmentOpts[model.OptionFixedAddr]); err == nil {
			list = append(list, networkAddr{na.Target, addr})
		}
	}
	return list
}

// reservedAddrs returns the addresses that no other endpoint may get because of the spec of a service or lease.
func reservedAddrs(s *swarmapi.ServiceSpec) (list []networkAddr) {
	if !hasStableSlots(s) {
		return fixedAddrs(&s.Task)
	}
	for _, f := range fixedAddrs(&s.Task) {
		for _, addr := range model.SlotAddrs(f.addr, s.GetReplicated().Replicas) {
			list = append(list, networkAddr{f.network, addr})
		}
	}
	return list
}

// ownAddrs returns the addresses that a service's task requests for itself, by its spec or as those of its stable slot.
func ownAddrs(t *swarmapi.Task) (list []networkAddr) {
	for network, addr := range volumes.SlotAddrs(t) {
		list = append(list, networkAddr{network, addr})
	}
	for _, config := range t.Spec.Networks {
		if t.ServiceID != "" && len(config.Addresses) > 0 {
			addr, _ := netip.ParseAddr(config.Addresses[0]) // the allocator refuses a malformed one
			list = append(list, networkAddr{config.Target, addr})
		}
	}
	return list
}

// awaitedAddrs returns the addresses that have to be free before a new task can go on, also a fixed VIP.
func awaitedAddrs(t *swarmapi.Task) []networkAddr {
	if label.StableSlots.Of(t.ServiceAnnotations.Labels) {
		return ownAddrs(t)
	}
	return fixedAddrs(&t.Spec)
}

// addrIn returns the first address of a list that is on a network, or the zero Addr.
func addrIn(list []networkAddr, networkID string) netip.Addr {
	for _, f := range list {
		if f.network == networkID {
			return f.addr
		}
	}
	return netip.Addr{}
}

func isAttached(s *swarmapi.ServiceSpec, networkID string) bool {
	return slices.ContainsFunc(s.Task.Networks, func(na *swarmapi.NetworkAttachmentConfig) bool { return na.Target == networkID })
}

func isDNSRR(s *swarmapi.ServiceSpec) bool {
	return s.Endpoint != nil && s.Endpoint.Mode == swarmapi.ResolutionModeDNSRoundRobin
}

// namesTask reports whether a service's name leads to its task, and not to a VIP.
func namesTask(s *swarmapi.ServiceSpec) bool {
	return isDNSRR(s) || slices.ContainsFunc(s.Task.Networks, func(na *swarmapi.NetworkAttachmentConfig) bool {
		return slices.Contains(na.Aliases, directory.AliasSingle)
	})
}

func vipsOf(s *swarmapi.Service) (list []networkAddr) {
	if s.Endpoint != nil {
		for _, vip := range s.Endpoint.VirtualIPs {
			list = append(list, networkAddr{vip.NetworkID, allocatedAddr(vip.Addr)})
		}
	}
	return list
}

// vipNetworks returns the IDs of the networks on which a service may need a VIP. The ingress network is not in the
// spec: SwarmKit adds an empty VIP for it.
func vipNetworks(s *swarmapi.Service) (ids []string) {
	for _, na := range s.Spec.Task.Networks {
		ids = append(ids, na.Target)
	}
	for _, vip := range vipsOf(s) {
		ids = append(ids, vip.network)
	}
	slices.Sort(ids)
	return slices.Compact(ids)
}

func attachedAddrs(attachments []*swarmapi.NetworkAttachment) (list []networkAddr) {
	for _, na := range attachments {
		if na != nil && na.Network != nil && len(na.Addresses) > 0 {
			list = append(list, networkAddr{na.Network.ID, allocatedAddr(na.Addresses[0])})
		}
	}
	return list
}

// missingVIPs returns the fixed addresses that should be a service's VIPs, and are not yet.
func missingVIPs(s *swarmapi.Service) []networkAddr {
	if namesTask(&s.Spec) || hasStableSlots(&s.Spec) {
		return nil
	}
	return slices.DeleteFunc(fixedAddrs(&s.Spec.Task), func(f networkAddr) bool { return slices.Contains(vipsOf(s), f) })
}

// A fixedService is what the allocator knows of a service that has or had fixed addresses.
type fixedService struct {
	version uint64 // of the newest spec that the allocator has seen
	// inherited is the service's task spec at the time when this leader found it with another VIP than its fixed
	// address. The service keeps that VIP while its task spec is the same.
	inherited *swarmapi.TaskSpec
}

// IsServiceAllocated implements networkallocator.NetworkAllocator. It also returns false if a fixed address has to
// become the service's VIP, so that SwarmKit calls AllocateService.
//
// As a side effect it records the service's fixed addresses. That is early enough: SwarmKit calls it whenever a service
// has changed, and a new leader calls it for all services before it chooses an address for a service or a task.
func (a *allocator) IsServiceAllocated(s *swarmapi.Service, flags ...func(*networkallocator.ServiceAllocationOpts)) bool {
	known, addrs := a.fixed[s.ID], reservedAddrs(&s.Spec)
	if known != nil || len(addrs) > 0 {
		if known == nil {
			known = new(fixedService)
			a.fixed[s.ID] = known
		}
		if s.Meta.Version.Index < known.version {
			return true // SwarmKit retries an outdated spec that has failed
		}
		known.version, a.book.fixed[s.ID] = s.Meta.Version.Index, addrs
		needsNewVIP := len(missingVIPs(s)) > 0 && !reflect.DeepEqual(known.inherited, &s.Spec.Task)
		if needsNewVIP {
			return false
		}
	}
	return a.NetworkAllocator.IsServiceAllocated(s, flags...)
}

// requestVIPs puts a service's fixed addresses in the place of its VIPs, for moby's allocator to confirm. After an
// error nothing has changed.
func (a *allocator) requestVIPs(s *swarmapi.Service) error {
	missing := missingVIPs(s)
	for _, vip := range vipsOf(s) {
		_, isAllocated := a.book.of(vip.network).services[s.ID]
		fromEarlierLeader := vip.addr.IsValid() && !isAllocated // the store has the VIP, but this allocator does not
		if known := a.fixed[s.ID]; known != nil && len(missing) > 0 && fromEarlierLeader {
			known.inherited = s.Spec.Task.Copy()
			return nil
		}
	}
	// Check that all addresses are free before the service gives up any of its VIPs.
	for _, f := range missing {
		release, err := a.hold(f)
		if err != nil {
			return fmt.Errorf("fixed address %s: %w", f.addr, err)
		}
		release()
	}
	for _, f := range missing {
		if s.Endpoint == nil {
			s.Endpoint = new(swarmapi.Endpoint)
		}
		vips := s.Endpoint.VirtualIPs
		if i := slices.IndexFunc(vips, func(vip *swarmapi.Endpoint_VirtualIP) bool { return vip.NetworkID == f.network }); i >= 0 {
			old := &swarmapi.Service{ID: holderID, Endpoint: &swarmapi.Endpoint{VirtualIPs: vips[i : i+1]}}
			_ = a.NetworkAllocator.DeallocateService(old) // it only logs errors
			vips = slices.Delete(vips, i, i+1)
		}
		// moby's allocator replaces /32 with the prefix length of the subnet.
		s.Endpoint.VirtualIPs = append(vips, &swarmapi.Endpoint_VirtualIP{NetworkID: f.network, Addr: f.addr.String() + "/32"})
	}
	return nil
}

// requestAddrs gives a new task of a service the addresses that it requests, and returns them. SwarmKit has done that
// once for those of the spec, but an allocation that fails erases them.
func requestAddrs(t *swarmapi.Task) (requested []networkAddr) {
	own := ownAddrs(t)
	for _, na := range t.Networks {
		if addr := addrIn(own, na.Network.ID); addr.IsValid() {
			na.Addresses = []string{addr.String()}
			requested = append(requested, networkAddr{na.Network.ID, addr})
		}
	}
	return requested
}

// hold allocates an address until release is called. It fails if somebody has the address.
func (a *allocator) hold(f networkAddr) (release func(), err error) {
	t := &swarmapi.Task{ID: holderID, Networks: []*swarmapi.NetworkAttachment{{Network: &swarmapi.Network{ID: f.network}, Addresses: []string{f.addr.String()}}}}
	release = func() { _ = a.NetworkAllocator.DeallocateTask(t) } // fails only if the network is gone
	return release, a.NetworkAllocator.AllocateTask(t)
}

// holdFixed holds the free fixed addresses of some networks, except for those in own, until release is called.
func (a *allocator) holdFixed(networkIDs []string, own []networkAddr) (release func()) {
	var releases []func()
	for _, id := range networkIDs {
		for addr := range a.book.idleFixed(id) {
			f := networkAddr{id, addr}
			if slices.Contains(own, f) {
				continue
			}
			if release, err := a.hold(f); err == nil { // otherwise the allocator cannot choose it either
				releases = append(releases, release)
			}
		}
	}
	return func() {
		for _, release := range releases {
			release()
		}
	}
}

// endedWithNode is the message of the tasks that releaseLostAddrs has marked.
const endedWithNode = "its node is down"

// releaseLostAddrs marks the tasks on nodes that are down as ended, if a new task waits for their addresses. SwarmKit
// would do that after a day. A node that returns stops such a task, like any other that has been replaced. It
// kills the task of a stable slot instead: see taskController.displaced.
func releaseLostAddrs(s *store.MemoryStore, nodes []*swarmapi.Node) error {
	var lost []*swarmapi.Task
	s.View(func(tx store.ReadTx) { lost = findLostHolders(tx, nodes) })
	for _, t := range lost {
		t.Status.State, t.Status.Message, t.Status.Timestamp = swarmapi.TaskStateShutdown, endedWithNode, gogotypes.TimestampNow()
		err := s.Update(func(tx store.Tx) error {
			service := store.GetService(tx, t.ServiceID)
			if label.StableSlots.Of(t.ServiceAnnotations.Labels) || service != nil && hasStableSlots(&service.Spec) {
				volumes.MarkDisplaced(t)
			}
			return store.UpdateTask(tx, t)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// findLostHolders returns the tasks that have an address for which a new task waits, and that cannot report their end
// because their node is down.
func findLostHolders(tx store.ReadTx, nodes []*swarmapi.Node) (lost []*swarmapi.Task) {
	waiting, _ := store.FindTasks(tx, store.ByTaskState(swarmapi.TaskStateNew)) // it fails only for other selectors
	awaited := make([]networkAddr, 0, len(waiting))
	for _, t := range waiting {
		awaited = append(awaited, awaitedAddrs(t)...)
	}
	for _, n := range nodes {
		if len(awaited) == 0 || n.Status.State != swarmapi.NodeStatus_DOWN {
			continue
		}
		tasks, _ := store.FindTasks(tx, store.ByNodeID(n.ID))
		for _, t := range tasks {
			isAwaited := slices.ContainsFunc(attachedAddrs(t.Networks), func(f networkAddr) bool { return slices.Contains(awaited, f) })
			isStopping := t.Status.State <= swarmapi.TaskStateRunning && t.DesiredState > swarmapi.TaskStateRunning
			if isAwaited && isStopping && !volumes.MayResume(tx, t) {
				lost = append(lost, t)
			}
		}
	}
	return lost
}

// ReserveAddresses keeps the allocator from choosing the addresses in r, except for services that request them. It
// replaces the stack's earlier reservation, or only removes it if r has no addresses. The reservation is a lease
// without VIPs, so it also ends with its networks.
func (a *serviceAPI) ReserveAddresses(ctx context.Context, r model.Reservation) error {
	_, err := onManager(ctx, a.localNode, func(ctx context.Context, ctl swarmapi.ControlClient) (any, error) {
		lease, err := reservationSpec(spec.NewSwarm(ctx, ctl), r)
		if err != nil {
			return nil, err
		}
		earlier, err := ctl.ListServices(ctx, &swarmapi.ListServicesRequest{Filters: &swarmapi.ListServicesRequest_Filters{Names: []string{lease.Annotations.Name}}})
		if err == nil && len(earlier.Services) > 0 && isLease(earlier.Services[0]) {
			err = a.removeLease(ctx, earlier.Services[0].ID)
		}
		if err != nil || len(lease.Task.Networks) == 0 {
			return nil, err
		}
		return ctl.CreateService(ctx, &swarmapi.CreateServiceRequest{Spec: lease})
	})
	return err
}

// listLeaseSpec returns the spec of a lease without VIPs, to which the caller adds fixed addresses. Messages name owner.
func listLeaseSpec(name, owner string) *swarmapi.ServiceSpec {
	lease := leaseSpec(model.Lease{Name: name, Data: []byte(owner)})
	lease.Endpoint = &swarmapi.EndpointSpec{Mode: swarmapi.ResolutionModeDNSRoundRobin}
	return lease
}

func reservationSpec(sw *spec.Swarm, r model.Reservation) (*swarmapi.ServiceSpec, error) {
	networks, err := sw.Networks()
	if err != nil {
		return nil, err
	}
	name := fmt.Sprintf("%s%.16x", reservationPrefix, sha256.Sum256([]byte(r.Stack)))
	lease := listLeaseSpec(name, "stack "+r.Stack)
	for network, addrs := range r.Addrs {
		n, err := spec.PickNetwork(networks, network)
		if err != nil {
			return nil, err
		}
		for _, addr := range addrs {
			if err := checkHostAddr(n, addr); err != nil {
				return nil, err
			}
			options := map[string]string{model.OptionFixedAddr: addr.String()}
			lease.Task.Networks = append(lease.Task.Networks, &swarmapi.NetworkAttachmentConfig{Target: n.ID, DriverAttachmentOpts: options})
		}
	}
	return lease, nil
}
