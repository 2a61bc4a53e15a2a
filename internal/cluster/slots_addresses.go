package cluster

import (
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/identity"
	swarmalloc "github.com/moby/swarmkit/v2/manager/allocator"
	"github.com/moby/swarmkit/v2/manager/state/store"

	"github.com/ovnd/ovnd/internal/cluster/volumes"
	"github.com/ovnd/ovnd/internal/model"
)

/* The addresses of stable slots

SwarmKit's allocator chooses the address of a slot's first task, unless the service has a fixed address. The leader then
records that address in a lease, one for each service and network. Like a stack's reservation, the lease only lists
fixed addresses, so the allocator gives them only to tasks that request them (fixedaddrs.go). A new task gets its
slot's addresses as such a request when the leader releases it.

The service's spec would be the wrong place: a rollback or a deploy replaces it, and a change of it makes a user's
concurrent update fail. Tasks would be the wrong place too, because a scale-down deletes them. */

const (
	// slotLeasePrefix, the service's ID, a hyphen and the network's ID are the name of a lease with a slotTable.
	slotLeasePrefix = "ovnd-slots-"
	// optionSlot is the driver option with the slot of a fixed address in such a lease.
	optionSlot = "ovnd.slot"
)

// A slotTable has the addresses of a service's slots on one network.
type slotTable map[uint64]netip.Addr

func slotLeaseName(serviceID, networkID string) string {
	return slotLeasePrefix + serviceID + "-" + networkID
}

// slotLeaseOwner returns the ID of the service whose slots a lease has. It returns "" for other leases and services.
func slotLeaseOwner(s *swarmapi.Service) string {
	ids, found := strings.CutPrefix(s.Spec.Annotations.Name, slotLeasePrefix)
	if !found || !isLease(s) {
		return ""
	}
	serviceID, _, _ := strings.Cut(ids, "-")
	return serviceID
}

// readSlotTable returns the table in a lease, which may be nil.
func readSlotTable(lease *swarmapi.Service) slotTable {
	table := make(slotTable)
	if lease == nil {
		return table
	}
	for _, na := range lease.Spec.Task.Networks {
		slot, slotErr := strconv.ParseUint(na.DriverAttachmentOpts[optionSlot], 10, 64)
		addr, addrErr := netip.ParseAddr(na.DriverAttachmentOpts[model.OptionFixedAddr])
		if slotErr == nil && addrErr == nil {
			table[slot] = addr
		}
	}
	return table
}

// save returns the change that writes a table to its lease. It creates the lease if that is nil.
func (table slotTable) save(lease, s *swarmapi.Service, networkID string) storeChange {
	spec := listLeaseSpec(slotLeaseName(s.ID, networkID), "service "+s.Spec.Annotations.Name)
	for _, slot := range slices.Sorted(maps.Keys(table)) {
		options := map[string]string{model.OptionFixedAddr: table[slot].String(), optionSlot: strconv.FormatUint(slot, 10)}
		spec.Task.Networks = append(spec.Task.Networks, &swarmapi.NetworkAttachmentConfig{Target: networkID, DriverAttachmentOpts: options})
	}
	return func(tx store.Tx) error {
		if lease == nil {
			return store.CreateService(tx, &swarmapi.Service{ID: identity.NewID(), Spec: *spec, SpecVersion: &swarmapi.Version{}})
		}
		lease.Spec = *spec
		return store.UpdateService(tx, lease)
	}
}

// follow gives slot 1 the first address, and the other slots those after it. Slots that a scale-down has removed keep
// their addresses, unless the first address has changed.
func (table slotTable) follow(first netip.Addr, replicas uint64) {
	if table[1] != first {
		clear(table)
	}
	for i, addr := range model.SlotAddrs(first, replicas) {
		table[uint64(i+1)] = addr
	}
}

// learn records the addresses that tasks have on a network. The newest task must come first.
//
// A current task has another address than its slot only if it was allocated without the label, or by a leader that
// ignores the label. Its peers know the task's address by now, so that address wins.
func (table slotTable) learn(networkID string, tasks []*swarmapi.Task, isFree func(networkAddr) bool) {
	for _, t := range tasks {
		addr := addrIn(attachedAddrs(t.Networks), networkID)
		switch {
		case !addr.IsValid():
		case !hasEnded(t):
			if isCurrent(t) || !table[t.Slot].IsValid() {
				table[t.Slot] = addr
			}
		case !table[t.Slot].IsValid() && isFree(networkAddr{networkID, addr}): // the label came between two tasks
			table[t.Slot] = addr
		}
	}
}

// planSlotAddrs returns the changes that bring the leases of slots up to date, and the addresses of the tasks that the
// leader holds back, by their IDs.
func planSlotAddrs(tx store.ReadTx) (addrs map[string]volumes.Addrs, changes []storeChange) {
	addrs, leases, claim := make(map[string]volumes.Addrs), slotLeases(tx), addrClaimer(tx)
	networks := sync.OnceValue(func() []*swarmapi.Network { // most swarms have no stable slots
		all, _ := store.FindNetworks(tx, store.All) // it fails only for other selectors
		return all
	})
	for _, s := range stableServices(tx) {
		tasks := tasksOf(tx, s.ID)
		slices.SortFunc(tasks, func(a, b *swarmapi.Task) int { return b.Meta.CreatedAt.Compare(a.Meta.CreatedAt) })
		held := slices.DeleteFunc(slices.Clone(tasks), func(t *swarmapi.Task) bool { return !volumes.IsHeld(t) })
		for _, t := range held {
			addrs[t.ID] = make(volumes.Addrs)
		}
		for _, n := range taskNetworks(&s.Spec, networks()) {
			name := slotLeaseName(s.ID, n.ID)
			before := readSlotTable(leases[name])
			table := maps.Clone(before)
			if first := addrIn(fixedAddrs(&s.Spec.Task), n.ID); first.IsValid() {
				table.follow(first, s.Spec.GetReplicated().Replicas)
			} else {
				table.learn(n.ID, tasks, claim)
			}
			if !maps.Equal(table, before) {
				changes = append(changes, table.save(leases[name], s, n.ID))
			}
			for _, t := range held {
				if addr, isKnown := table[t.Slot]; isKnown {
					addrs[t.ID][n.ID] = addr
				}
			}
			delete(leases, name)
		}
	}
	for _, unused := range leases {
		changes = append(changes, func(tx store.Tx) error { return store.DeleteService(tx, unused.ID) })
	}
	return addrs, changes
}

// slotLeases returns the leases of slots by name.
func slotLeases(tx store.ReadTx) map[string]*swarmapi.Service {
	leases := make(map[string]*swarmapi.Service)
	found, _ := store.FindServices(tx, store.ByNamePrefix(slotLeasePrefix)) // it fails only for other selectors
	for _, s := range found {
		if isLease(s) {
			leases[s.Spec.Annotations.Name] = s
		}
	}
	return leases
}

// taskNetworks returns the networks of a service's tasks, which include the ingress network if it publishes ports.
func taskNetworks(s *swarmapi.ServiceSpec, all []*swarmapi.Network) (own []*swarmapi.Network) {
	needsIngress := swarmalloc.IsIngressNetworkNeeded(&swarmapi.Service{Spec: *s})
	for _, n := range all {
		if isAttached(s, n.ID) || needsIngress && swarmalloc.IsIngressNetwork(n) {
			own = append(own, n)
		}
	}
	return own
}

// addrClaimer returns a function that reports whether an address is free, and counts it as taken from then on. Its
// first call reads the whole swarm.
func addrClaimer(tx store.ReadTx) func(networkAddr) bool {
	read := sync.OnceValue(func() *addressBook {
		nodes, _ := store.FindNodes(tx, store.All) // these fail only for other selectors
		services, _ := store.FindServices(tx, store.All)
		tasks, _ := store.FindTasks(tx, store.All)
		return bookOf(nodes, services, tasks)
	})
	return func(f networkAddr) bool {
		book := read()
		if book.isTaken(f, "") || book.idleFixed(f.network)[f.addr] {
			return false
		}
		book.fixed[holderID] = append(book.fixed[holderID], f)
		return true
	}
}
