package cluster

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/v2/daemon/cluster/convert"
	"github.com/moby/moby/v2/errdefs"
	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/cluster/spec"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/policy"
)

// A fixedAddrCheck checks the fixed addresses of a service that is created or updated.
type fixedAddrCheck struct {
	ctl     swarmapi.ControlClient
	sw      *spec.Swarm
	spec    *swarmapi.ServiceSpec
	current *swarmapi.Service // nil for a new service
}

// run returns an error for an address that the service cannot get, and warns of those that change. It adds to the spec
// what a task's own address needs.
func (c *fixedAddrCheck) run(ctx context.Context) (warnings []string, err error) {
	for _, na := range c.spec.Task.Networks {
		text, isFixed := na.DriverAttachmentOpts[model.OptionFixedAddr]
		if !isFixed {
			continue
		}
		addr, err := netip.ParseAddr(text)
		if err != nil || !addr.Is4() {
			return nil, invalid("invalid IP address %q: want an IPv4 address of the network", text)
		}
		if hasStableSlots(c.spec) {
			continue
		}
		more, err := c.checkAddr(ctx, networkAddr{na.Target, addr})
		if err != nil {
			return nil, err
		}
		warnings = append(warnings, more...)
		if !namesTask(c.spec) {
			continue
		}
		if !hasOneTask(c.spec) {
			return nil, invalid("only one task can have the address %s: run one replica, use the endpoint mode vip (all tasks then share the address), or add the %s", addr, spec.SlotsLabel)
		}
		na.Addresses = []string{addr.String()}
		for _, config := range []*swarmapi.UpdateConfig{c.spec.Update, c.spec.Rollback} {
			if startsFirst(config) {
				config.Order = swarmapi.UpdateConfig_STOP_FIRST
				warnings = append(warnings, fmt.Sprintf("service %s: order start-first becomes stop-first, because the old task holds the address %s", c.spec.Annotations.Name, addr))
			}
		}
	}
	if hasStableSlots(c.spec) {
		return c.checkSlots(ctx)
	}
	return slices.Compact(warnings), nil
}

func startsFirst(c *swarmapi.UpdateConfig) bool {
	return c != nil && c.Order == swarmapi.UpdateConfig_START_FIRST
}

func hasOneTask(s *swarmapi.ServiceSpec) bool {
	if job := s.GetReplicatedJob(); job != nil {
		return job.MaxConcurrent <= 1
	}
	return s.GetReplicated() != nil && s.GetReplicated().Replicas <= 1
}

// checkAddr accepts an address that the service already has in the same way, so that it can always be updated.
func (c *fixedAddrCheck) checkAddr(ctx context.Context, f networkAddr) (warnings []string, err error) {
	wasFixed := c.current != nil && slices.Contains(fixedAddrs(&c.current.Spec.Task), f)
	if wasFixed && !c.wasStable() && namesTask(&c.current.Spec) == namesTask(c.spec) {
		return nil, nil
	}
	networks, err := c.sw.Networks()
	if err != nil {
		return nil, err
	}
	n, err := spec.PickNetwork(networks, f.network)
	if err != nil {
		return nil, err
	}
	if err := cmp.Or(checkHostAddr(n, f.addr), c.checkManagers(f.addr)); err != nil {
		return nil, err
	}
	if err := checkTaken(ctx, c.ctl, c.sw, n, []netip.Addr{f.addr}, c.yields); err != nil {
		if stack := c.spec.Annotations.Labels[policy.LabelStack]; stack != "" && c.current != nil {
			err = fmt.Errorf(`%w, or remove the stack first with "ovnd stack rm %s", which keeps its volumes`, err, stack)
		}
		return nil, err
	}
	if c.current != nil && isAttached(&c.current.Spec, n.ID) && !wasFixed && !slices.Contains(vipsOf(c.current), f) {
		warnings = append(warnings, fmt.Sprintf("service %s: its address on network %s changes to %s, and its tasks are replaced: restart clients that have cached the old address",
			c.spec.Annotations.Name, n.Spec.Annotations.Name, f.addr))
	}
	return warnings, nil
}

func (c *fixedAddrCheck) checkManagers(addr netip.Addr) error {
	all, err := c.sw.Nodes()
	nodes := make([]swarm.Node, len(all))
	for i, n := range all {
		nodes[i] = convert.NodeFromGRPC(*n)
	}
	if manager, found := model.WithoutFixedAddrs(nodes); found {
		return errdefs.Conflict(fmt.Errorf("manager %s cannot allocate the fixed address %s: upgrade or demote it", manager, addr))
	}
	return err
}

// yields reports whether the service gets an address although s has it, or its task t. s is nil if it has been removed.
func (c *fixedAddrCheck) yields(s *swarmapi.Service, t *swarmapi.Task) bool {
	isOwn := s != nil && c.current != nil && s.ID == c.current.ID
	switch {
	case t == nil && isOwn: // with the alias single.ovnd it would keep its VIP
		return !namesTask(c.spec) || isDNSRR(c.spec)
	case t == nil:
		return isReservation(s) || c.current != nil && slotLeaseOwner(s) == c.current.ID
	case t.ServiceID == "": // a container or command
		return false
	case s == nil, t.DesiredState > swarmapi.TaskStateRunning:
		return true
	case c.wasStable() && !namesTask(c.spec): // the label's removal replaces no task
		return false
	}
	stopsFirst := namesTask(c.spec) || !startsFirst(c.spec.Update)
	return isOwn && hasOneTask(&s.Spec) && stopsFirst
}

func isReservation(s *swarmapi.Service) bool {
	return isLease(s) && strings.HasPrefix(s.Spec.Annotations.Name, reservationPrefix)
}

// checkHostAddr returns an error unless a network can allocate an address. The network need not exist yet.
func checkHostAddr(n *swarmapi.Network, addr netip.Addr) error {
	name, ipam := n.Spec.Annotations.Name, cmp.Or(n.IPAM, n.Spec.IPAM, &swarmapi.IPAMOptions{})
	if len(ipam.Configs) == 0 {
		return invalid("invalid IP address %s: network %s has no subnet: give it one that contains the address", addr, name)
	}
	s, err := spec.SubnetFromAPI(ipam.Configs[0])
	if err != nil {
		return err
	}
	if pool, _ := addressPool(ipam.Configs[0]); !s.Gateway.IsValid() { // it will be the first that the allocator chooses
		s.Gateway = slices.MaxFunc([]netip.Addr{pool.Masked().Addr(), s.Prefix.Addr().Next()}, netip.Addr.Compare)
	}
	switch {
	case !s.Prefix.Contains(addr):
		return invalid("invalid IP address %s: it is outside the network's subnet %s", addr, s.Prefix)
	case addr == s.Gateway:
		return errdefs.Conflict(fmt.Errorf("address %s is the gateway of network %s: choose another one", addr, name))
	case addr == s.Prefix.Addr() || addr == broadcastAddr(s.Prefix):
		return invalid("invalid IP address %s: it is the network or broadcast address of %s", addr, s.Prefix)
	}
	return nil
}

// checkTaken returns an error if a node has one of some addresses, or a service or task that does not yield it.
func checkTaken(ctx context.Context, ctl swarmapi.ControlClient, sw *spec.Swarm, n *swarmapi.Network, addrs []netip.Addr, yields func(*swarmapi.Service, *swarmapi.Task) bool) error {
	wanted := make(map[networkAddr]bool, len(addrs))
	for _, addr := range addrs {
		wanted[networkAddr{n.ID, addr}] = true
	}
	firstWanted := func(list []networkAddr) netip.Addr {
		return addrIn(slices.DeleteFunc(list, func(f networkAddr) bool { return !wanted[f] }), n.ID)
	}
	takenBy := func(addr netip.Addr, user string) error {
		return errdefs.Conflict(fmt.Errorf("address %s is in use on network %s by %s: choose another one", addr, n.Spec.Annotations.Name, user))
	}
	services, servicesErr := sw.Services()
	nodes, nodesErr := sw.Nodes()
	tasks, err := ctl.ListTasks(ctx, &swarmapi.ListTasksRequest{})
	if err := cmp.Or(servicesErr, nodesErr, err); err != nil {
		return err
	}
	byID := make(map[string]*swarmapi.Service, len(services))
	for _, s := range services {
		byID[s.ID] = s
	}
	for _, s := range services {
		if owner := slotLeaseOwner(s); owner != "" && byID[owner] == nil {
			continue // the leader is about to delete the lease
		}
		if addr := firstWanted(slices.Concat(vipsOf(s), reservedAddrs(&s.Spec))); addr.IsValid() && !yields(s, nil) {
			return takenBy(addr, serviceUser(s))
		}
	}
	for _, t := range tasks.Tasks {
		if addr := firstWanted(attachedAddrs(t.Networks)); addr.IsValid() && !hasEnded(t) && !yields(byID[t.ServiceID], t) {
			return takenBy(addr, taskName(ctx, ctl, t))
		}
	}
	for _, node := range nodes {
		if addr := firstWanted(attachedAddrs(node.Attachments)); addr.IsValid() {
			return takenBy(addr, "node "+cmp.Or(spec.Hostname(node), node.ID)+" itself")
		}
	}
	return nil
}

// serviceUser names a service or lease for users.
func serviceUser(s *swarmapi.Service) string {
	switch {
	case isReservation(s):
		return "a deployment of " + string(leaseOf(s).Data)
	case slotLeaseOwner(s) != "":
		return string(leaseOf(s).Data)
	case isLease(s):
		return "a guest or a manager's proxy"
	}
	return "service " + s.Spec.Annotations.Name
}

// checkStackAddrs returns an error if two services of a stack ask for one address.
func checkStackAddrs(req model.StackCheck) error {
	users := make(map[networkAddr]string) // the networks have names here, not IDs
	for _, s := range req.Services {
		for _, na := range s.Spec.TaskTemplate.Networks {
			for _, addr := range model.FixedAddrs(&s.Spec, na) {
				key := networkAddr{na.Target, addr}
				if other := users[key]; other != "" {
					return fmt.Errorf("service %s: address %s is in use on network %s by service %s: choose another one", s.Spec.Name, addr, na.Target, other)
				}
				users[key] = s.Spec.Name
			}
		}
	}
	return nil
}

// lockFixedAddrs lets one request with fixed addresses at a time pass this manager, so that two cannot get the same.
func (a *serviceAPI) lockFixedAddrs(s *swarm.ServiceSpec) (unlock func()) {
	if !slices.ContainsFunc(s.TaskTemplate.Networks, func(n swarm.NetworkAttachmentConfig) bool { return n.DriverOpts[model.OptionFixedAddr] != "" }) {
		return func() {}
	}
	a.fixing.Lock()
	return a.fixing.Unlock
}
