package cluster

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"time"

	gogotypes "github.com/gogo/protobuf/types"
	"github.com/moby/moby/v2/daemon/libnetwork/cnmallocator"
	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/manager/allocator/networkallocator"

	"github.com/ovnd/ovnd/internal/cluster/spec"
	"github.com/ovnd/ovnd/internal/cluster/volumes"
)

// The subnet of a network needs an address for each task, for the virtual IP of each
// service, and for each node with tasks on it. Without its own address a node cannot
// start its tasks. SwarmKit allocates the addresses of tasks first, so one task too
// many would block the others. networkProvider therefore reserves addresses for nodes:
// a task that would take one waits until there is room.

// A networkProvider creates allocators that reserve addresses for nodes.
type networkProvider struct{ *cnmallocator.Provider }

func newNetworkProvider() networkallocator.Provider {
	return networkProvider{cnmallocator.NewProvider(nil)}
}

// NewAllocator implements networkallocator.Provider.
func (p networkProvider) NewAllocator(cfg *networkallocator.Config) (networkallocator.NetworkAllocator, error) {
	na, err := p.Provider.NewAllocator(cfg)
	if err != nil {
		return nil, err
	}
	return &allocator{NetworkAllocator: na, book: newAddressBook(), fixed: make(map[string]*fixedService)}, nil
}

// An allocator is moby's allocator with a record of the allocated addresses. SwarmKit
// calls it from one goroutine, except for OnGetNetwork.
type allocator struct {
	networkallocator.NetworkAllocator
	book  *addressBook
	fixed map[string]*fixedService // by ID; see fixedaddrs.go

	// networksMu guards the map of networks in moby's allocator, which has no lock. OnGetNetwork reads it, and only
	// Allocate and Deallocate change it.
	networksMu sync.Mutex
}

// Allocate implements networkallocator.NetworkAllocator.
func (a *allocator) Allocate(n *swarmapi.Network) error {
	a.networksMu.Lock()
	defer a.networksMu.Unlock()
	return a.NetworkAllocator.Allocate(n)
}

// Deallocate implements networkallocator.NetworkAllocator.
func (a *allocator) Deallocate(n *swarmapi.Network) error {
	delete(a.book.networks, n.ID)
	a.networksMu.Lock()
	defer a.networksMu.Unlock()
	return a.NetworkAllocator.Deallocate(n)
}

// AllocateTask implements networkallocator.NetworkAllocator.
func (a *allocator) AllocateTask(t *swarmapi.Task) error {
	if t.Status.State == swarmapi.TaskStateNew && (volumes.IsHeld(t) || isPlaceholder(t)) {
		return volumes.ErrHeld
	}
	if t.Status.State < swarmapi.TaskStatePending { // later states have their addresses
		requested := requestAddrs(t)
		var open []string // the networks on which moby's allocator chooses the address
		for _, na := range t.Networks {
			if err := a.book.check(t, na.Network); err != nil {
				return err
			}
			if !addrIn(requested, na.Network.ID).IsValid() {
				open = append(open, na.Network.ID)
			}
		}
		if slices.ContainsFunc(requested, func(f networkAddr) bool { return a.book.isTaken(f, t.ID) }) {
			return errAddrTaken
		}
		defer a.holdFixed(open, nil)()
	}
	if err := a.NetworkAllocator.AllocateTask(t); err != nil {
		return err
	}
	a.book.addTask(t)
	if n := a.book.nodes[t.NodeID]; t.Spec.GetAttachment() != nil && t.Status.State == swarmapi.TaskStateNew &&
		n != nil && n.Spec.Availability != swarmapi.NodeAvailabilityActive {
		// An attachment is a task, so the scheduler would refuse it (moby/moby#33303).
		t.Status = swarmapi.TaskStatus{State: swarmapi.TaskStateAssigned, Message: "assigned to the node that asked", Timestamp: gogotypes.TimestampNow()}
	}
	return nil
}

// IsTaskAllocated implements networkallocator.NetworkAllocator. SwarmKit calls AllocateTask
// only if it returns false.
func (a *allocator) IsTaskAllocated(t *swarmapi.Task) bool {
	if t.Status.State == swarmapi.TaskStateNew && volumes.IsHeld(t) {
		return false
	}
	// moby's allocator denies it for a task without networks, or with one that was removed before the
	// task has ended. SwarmKit would then never deallocate the task.
	if t.Status.State >= swarmapi.TaskStatePending && a.book.tasks[t.ID] {
		return true
	}
	return a.NetworkAllocator.IsTaskAllocated(t)
}

// DeallocateTask implements networkallocator.NetworkAllocator.
func (a *allocator) DeallocateTask(t *swarmapi.Task) error {
	delete(a.book.tasks, t.ID)
	remaining := &swarmapi.Task{ID: t.ID} // moby's allocator would give up at a removed network
	for _, na := range t.Networks {
		if a.IsAllocated(na.Network) {
			delete(a.book.of(na.Network.ID).tasks, t.ID)
			remaining.Networks = append(remaining.Networks, na)
		}
	}
	return a.NetworkAllocator.DeallocateTask(remaining)
}

// AllocateAttachment implements networkallocator.NetworkAllocator.
func (a *allocator) AllocateAttachment(n *swarmapi.Node, na *swarmapi.NetworkAttachment) error {
	if len(na.Addresses) == 0 {
		defer a.holdFixed([]string{na.Network.ID}, nil)()
	}
	if err := a.NetworkAllocator.AllocateAttachment(n, na); err != nil {
		return err
	}
	a.book.nodes[n.ID] = n
	a.book.addNode(n.ID, na)
	return nil
}

// IsAttachmentAllocated implements networkallocator.NetworkAllocator. SwarmKit calls it
// whenever a node has changed.
func (a *allocator) IsAttachmentAllocated(n *swarmapi.Node, na *swarmapi.NetworkAttachment) bool {
	a.book.nodes[n.ID] = n
	return a.NetworkAllocator.IsAttachmentAllocated(n, na)
}

// DeallocateAttachment implements networkallocator.NetworkAllocator.
func (a *allocator) DeallocateAttachment(n *swarmapi.Node, na *swarmapi.NetworkAttachment) error {
	if use := a.book.networks[na.Network.ID]; use != nil {
		delete(use.nodes, n.ID)
	}
	if networkallocator.IsIngressNetwork(na.Network) { // every node is on it, so this node is being removed
		delete(a.book.nodes, n.ID)
	}
	return a.NetworkAllocator.DeallocateAttachment(n, na)
}

// AllocateService implements networkallocator.NetworkAllocator.
func (a *allocator) AllocateService(s *swarmapi.Service) error {
	if err := a.requestVIPs(s); err != nil {
		return err
	}
	defer a.holdFixed(vipNetworks(s), vipsOf(s))()
	err := a.NetworkAllocator.AllocateService(s)
	a.book.addService(s)
	return err
}

// DeallocateService implements networkallocator.NetworkAllocator.
func (a *allocator) DeallocateService(s *swarmapi.Service) error {
	for _, u := range a.book.networks {
		delete(u.services, s.ID)
	}
	delete(a.fixed, s.ID)
	delete(a.book.fixed, s.ID)
	return a.NetworkAllocator.DeallocateService(s)
}

// An addressBook records the allocated addresses of all networks.
type addressBook struct {
	nodes    map[string]*swarmapi.Node // by ID
	networks map[string]*networkUse    // by ID
	tasks    map[string]bool           // the IDs of allocated ones
	fixed    map[string][]networkAddr  // allocated or not, by the ID of their service or lease
}

// A networkUse has the addresses that are allocated on one network, by the ID of their
// owner.
type networkUse struct{ tasks, nodes, services map[string]netip.Addr }

// all yields each address with the ID of its owner.
func (u *networkUse) all(yield func(string, netip.Addr) bool) {
	for _, holders := range []map[string]netip.Addr{u.tasks, u.nodes, u.services} {
		for id, addr := range holders {
			if !yield(id, addr) {
				return
			}
		}
	}
}

func newAddressBook() *addressBook {
	return &addressBook{
		nodes: make(map[string]*swarmapi.Node), networks: make(map[string]*networkUse),
		tasks: make(map[string]bool), fixed: make(map[string][]networkAddr),
	}
}

func (b *addressBook) of(networkID string) *networkUse {
	u := b.networks[networkID]
	if u == nil {
		u = &networkUse{make(map[string]netip.Addr), make(map[string]netip.Addr), make(map[string]netip.Addr)}
		b.networks[networkID] = u
	}
	return u
}

func (b *addressBook) addTask(t *swarmapi.Task) {
	b.tasks[t.ID] = true
	for _, f := range attachedAddrs(t.Networks) {
		b.of(f.network).tasks[t.ID] = f.addr
	}
}

func (b *addressBook) addNode(id string, na *swarmapi.NetworkAttachment) {
	if na.Network != nil && len(na.Addresses) > 0 {
		b.of(na.Network.ID).nodes[id] = allocatedAddr(na.Addresses[0])
	}
}

func (b *addressBook) addService(s *swarmapi.Service) {
	for _, u := range b.networks {
		delete(u.services, s.ID)
	}
	for _, vip := range vipsOf(s) {
		b.of(vip.network).services[s.ID] = vip.addr
	}
}

// isTaken reports whether an address is allocated to another owner than that of an ID.
func (b *addressBook) isTaken(f networkAddr, owner string) bool {
	for id, addr := range b.of(f.network).all {
		if addr == f.addr && id != owner {
			return true
		}
	}
	return false
}

// idleFixed returns the fixed addresses of a network that are not allocated now.
func (b *addressBook) idleFixed(networkID string) map[netip.Addr]bool {
	idle := make(map[netip.Addr]bool)
	for _, addrs := range b.fixed {
		for _, f := range addrs {
			if f.network == networkID {
				idle[f.addr] = true
			}
		}
	}
	if use := b.networks[networkID]; use != nil && len(idle) > 0 {
		for _, addr := range use.all {
			delete(idle, addr)
		}
	}
	return idle
}

// allocatedAddr parses an address with a prefix length. It returns the zero Addr if s
// is malformed.
func allocatedAddr(s string) netip.Addr {
	p, _ := netip.ParsePrefix(s)
	return p.Addr()
}

// check refuses a new task if its address would leave too few for the nodes that may
// still get tasks on the network. In the worst case each task is on a different node.
func (b *addressBook) check(t *swarmapi.Task, n *swarmapi.Network) error {
	if n == nil || n.IPAM == nil || len(n.IPAM.Configs) == 0 {
		return nil // a host's own network, or one that is not allocated yet
	}
	free := b.free(n)
	if !addrIn(ownAddrs(t), n.ID).IsValid() {
		free--
	}
	if free >= len(b.nodes) || free >= b.nodesToCome(t, 1, b.of(n.ID)) {
		return nil
	}
	return fmt.Errorf("waiting for an address: subnet %s of network %s has no more room for tasks; remove some, or use a network with a larger --subnet",
		n.IPAM.Configs[0].Subnet, n.Spec.Annotations.Name)
}

// free returns the number of free addresses of a network that has a subnet. Fixed addresses are never free.
func (b *addressBook) free(n *swarmapi.Network) int {
	pool, free := addressPool(n.IPAM.Configs[0])
	for _, addr := range b.of(n.ID).all {
		if pool.Contains(addr) {
			free--
		}
	}
	for addr := range b.idleFixed(n.ID) {
		if pool.Contains(addr) {
			free--
		}
	}
	return free
}

// nodesToCome returns how many more nodes may need an address on a network, if count tasks
// like t are added.
func (b *addressBook) nodesToCome(t *swarmapi.Task, count int, use *networkUse) int {
	free := 0
	for id, n := range b.nodes {
		_, has := use.nodes[id]
		elsewhere := t.NodeID != "" && t.NodeID != id
		if has || elsewhere {
			continue
		}
		if n.Status.State != swarmapi.NodeStatus_DOWN && n.Spec.Availability == swarmapi.NodeAvailabilityActive &&
			len(spec.Candidates([]*swarmapi.Node{n}, t.Spec.Placement)) > 0 {
			free++
		}
	}
	return min(free, max(len(use.tasks)+count-len(use.nodes), 0))
}

// addressPool returns the range from which the allocator takes addresses, and how many
// it can allocate: all except gateway, network and broadcast address.
func addressPool(ic *swarmapi.IPAMConfig) (pool netip.Prefix, size int) {
	subnet, err := netip.ParsePrefix(ic.Subnet)
	if err != nil || !subnet.Addr().Is4() {
		return subnet, 0
	}
	pool = subnet
	if r, err := netip.ParsePrefix(ic.Range); err == nil {
		pool = r
	}
	size = 1 << (32 - pool.Bits())
	gateway, _ := netip.ParseAddr(ic.Gateway)
	for _, reserved := range []netip.Addr{subnet.Masked().Addr(), broadcastAddr(subnet), gateway} {
		if pool.Contains(reserved) {
			size--
		}
	}
	return pool, size
}

// allocationTime is how long a task may wait for its addresses before explainWaiting
// adds the reason.
const allocationTime = time.Second

// explainWaiting adds the reason to tasks that wait for an address. SwarmKit only logs
// it.
func explainWaiting(ctx context.Context, ctl swarmapi.ControlClient, tasks []*swarmapi.Task) error {
	var waiting []*swarmapi.Task
	for _, t := range tasks {
		created, _ := gogotypes.TimestampFromProto(t.Meta.CreatedAt)
		if t.Status.State == swarmapi.TaskStateNew && t.DesiredState <= swarmapi.TaskStateRunning && time.Since(created) > allocationTime {
			waiting = append(waiting, t)
		}
	}
	if len(waiting) == 0 {
		return nil
	}
	book, networks, err := readAddresses(ctx, ctl)
	if err != nil {
		return err
	}
	for _, t := range waiting {
		for _, f := range awaitedAddrs(t) {
			if book.isTaken(f, t.ServiceID) {
				t.Status.Err = fmt.Sprintf("waiting for the address %s, which is still in use", f.addr)
			}
		}
		for _, na := range t.Spec.Networks {
			if n := networks[na.Target]; n != nil && t.Status.Err == "" {
				if err := book.check(t, n); err != nil {
					t.Status.Err = err.Error()
				}
			}
		}
	}
	return nil
}

// readAddresses builds an addressBook from the swarm's state.
func readAddresses(ctx context.Context, ctl swarmapi.ControlClient) (*addressBook, map[string]*swarmapi.Network, error) {
	nets, err := ctl.ListNetworks(ctx, &swarmapi.ListNetworksRequest{})
	if err != nil {
		return nil, nil, err
	}
	nodes, err := ctl.ListNodes(ctx, &swarmapi.ListNodesRequest{})
	if err != nil {
		return nil, nil, err
	}
	services, err := ctl.ListServices(ctx, &swarmapi.ListServicesRequest{})
	if err != nil {
		return nil, nil, err
	}
	tasks, err := ctl.ListTasks(ctx, &swarmapi.ListTasksRequest{})
	if err != nil {
		return nil, nil, err
	}
	networks := make(map[string]*swarmapi.Network, len(nets.Networks))
	for _, n := range nets.Networks {
		networks[n.ID] = n
	}
	return bookOf(nodes.Nodes, services.Services, tasks.Tasks), networks, nil
}

// bookOf returns an addressBook with the addresses of a swarm's objects.
func bookOf(nodes []*swarmapi.Node, services []*swarmapi.Service, tasks []*swarmapi.Task) *addressBook {
	book := newAddressBook()
	for _, n := range nodes {
		book.nodes[n.ID] = n
		for _, na := range n.Attachments {
			book.addNode(n.ID, na)
		}
	}
	for _, s := range services {
		book.addService(s)
		book.fixed[s.ID] = reservedAddrs(&s.Spec)
	}
	for _, t := range tasks {
		if t.Status.State >= swarmapi.TaskStatePending && t.Status.State <= swarmapi.TaskStateRunning {
			book.addTask(t)
		}
	}
	return book
}
