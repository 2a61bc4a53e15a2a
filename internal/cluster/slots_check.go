package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/moby/moby/v2/errdefs"
	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/manager/orchestrator"
	"github.com/moby/swarmkit/v2/manager/state/store"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/cluster/inspect"
	"github.com/ovnd/ovnd/internal/cluster/spec"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/text/printable"
)

var oldManagerEffect = " cannot apply the " + spec.SlotsLabel + ", so slots would lose their addresses and volumes while it leads"

// A slotCheck compares a service with stable slots, which is created or updated, with the swarm's nodes and addresses.
type slotCheck struct {
	*fixedAddrCheck
	replicas uint64
	book     *addressBook
	nodes    []*swarmapi.Node
	services []*swarmapi.Service
	tasks    []*swarmapi.Task // of the service
}

// checkSlots is [fixedAddrCheck.run] for a service with stable slots.
func (c *fixedAddrCheck) checkSlots(ctx context.Context) (warnings []string, err error) {
	nodes, nodesErr := c.sw.Nodes()
	services, servicesErr := c.sw.Services()
	networks, networksErr := c.sw.Networks()
	tasks, err := c.ctl.ListTasks(ctx, &swarmapi.ListTasksRequest{})
	if err := cmp.Or(nodesErr, servicesErr, networksErr, err); err != nil {
		return nil, err
	}
	sc := slotCheck{fixedAddrCheck: c, replicas: c.spec.GetReplicated().Replicas, book: bookOf(nodes, services, tasks.Tasks), nodes: nodes, services: services}
	sc.tasks = slices.DeleteFunc(tasks.Tasks, func(t *swarmapi.Task) bool { return c.current == nil || t.ServiceID != c.current.ID })
	if warnings, err = sc.checkNodes(); err != nil {
		return nil, err
	}
	for _, n := range taskNetworks(c.spec, networks) {
		more, err := sc.checkRange(ctx, n)
		if err := cmp.Or(err, sc.checkRoom(n)); err != nil {
			return nil, err
		}
		warnings = append(warnings, more...)
	}
	if c.current != nil && !c.wasStable() {
		warnings = append(warnings, sc.describeRestarts())
	}
	return warnings, nil
}

func (c *fixedAddrCheck) wasStable() bool { return c.current != nil && hasStableSlots(&c.current.Spec) }

// checkNodes refuses the label if a manager does not know it, or a node with one of the service's tasks. A service that
// already has the label only gets a warning, so that it can always be updated.
func (c *slotCheck) checkNodes() (warnings []string, err error) {
	for _, n := range c.nodes {
		if !inspect.LacksStableSlots(n) {
			continue
		}
		if n.Spec.DesiredRole == swarmapi.NodeRoleManager {
			warnings = append(warnings, "manager "+spec.Hostname(n)+oldManagerEffect+": demote it")
		} else if slices.ContainsFunc(c.tasks, func(t *swarmapi.Task) bool { return isCurrent(t) && t.NodeID == n.ID }) {
			warnings = append(warnings, fmt.Sprintf("node %s runs a task of service %s, and cannot apply the %s: move the task to a node of ovnd first",
				spec.Hostname(n), c.spec.Annotations.Name, spec.SlotsLabel))
		}
	}
	if len(warnings) > 0 && !c.wasStable() {
		return nil, errdefs.Conflict(errors.New(strings.Join(warnings, "\n")))
	}
	return warnings, nil
}

// known returns the addresses that the service's slots have on a network now.
func (c *slotCheck) known(n *swarmapi.Network) slotTable {
	var lease *swarmapi.Service
	for _, s := range c.services {
		if c.current != nil && s.Spec.Annotations.Name == slotLeaseName(c.current.ID, n.ID) {
			lease = s
		}
	}
	table := readSlotTable(lease)
	table.learn(n.ID, c.tasks, func(networkAddr) bool { return false })
	return table
}

// checkRange returns an error unless the slots can have the service's fixed address on a network and the addresses
// after it. It warns if that changes their addresses.
func (c *slotCheck) checkRange(ctx context.Context, n *swarmapi.Network) (warnings []string, err error) {
	first := addrIn(fixedAddrs(&c.spec.Task), n.ID)
	if !first.IsValid() {
		return nil, nil
	}
	all, known, changes := model.SlotAddrs(first, c.replicas), c.known(n), false
	var fresh []netip.Addr
	for i, addr := range all {
		if had := known[uint64(i+1)]; had != addr {
			fresh = append(fresh, addr)
			changes = changes || had.IsValid()
			err = cmp.Or(err, checkHostAddr(n, addr))
		}
	}
	if c.current != nil && !isDNSRR(c.spec) {
		if vip := addrIn(vipsOf(c.current), n.ID); slices.Contains(fresh, vip) {
			err = errdefs.Conflict(fmt.Errorf("%s is the service's VIP: choose another address, or remove the service first, which keeps its volumes", vip))
		}
	}
	if err == nil && len(fresh) > 0 {
		err = checkTaken(ctx, c.ctl, c.sw, n, fresh, c.yieldsToSlot)
	}
	span := fmt.Sprintf("the addresses %s to %s on network %s", first, all[len(all)-1], n.Spec.Annotations.Name)
	if err != nil {
		return nil, fmt.Errorf("stable slots need %s: %w", span, err)
	}
	if changes {
		warnings = append(warnings, fmt.Sprintf("service %s: its slots move to %s: members that have stored their peers' addresses may not find each other", c.spec.Annotations.Name, span))
	}
	return warnings, nil
}

// yieldsToSlot is like [fixedAddrCheck.yields]. A task of another slot of the service does not yield: an update
// replaces tasks in no order, and might wait for that one forever.
func (c *slotCheck) yieldsToSlot(s *swarmapi.Service, t *swarmapi.Task) bool {
	if s != nil && c.current != nil && s.ID == c.current.ID {
		return t == nil || !isCurrent(t) || t.Slot > c.replicas
	}
	return c.yields(s, t)
}

// checkRoom returns an error if a network has too few free addresses for the service's new slots, its VIP and its nodes.
func (c *slotCheck) checkRoom(n *swarmapi.Network) error {
	ipam := cmp.Or(n.IPAM, n.Spec.IPAM, &swarmapi.IPAMOptions{})
	if len(ipam.Configs) == 0 {
		return nil // the host's network, or one that gets its subnet later
	}
	subnet := ipam.Configs[0]
	newSlots, need := c.newAddrs(n, subnet)
	if newSlots == 0 {
		return nil
	}
	if !isDNSRR(c.spec) && (c.current == nil || !addrIn(vipsOf(c.current), n.ID).IsValid()) {
		need++
	}
	need += c.book.nodesToCome(&swarmapi.Task{Spec: c.spec.Task}, newSlots, c.book.of(n.ID))
	free := c.book.free(&swarmapi.Network{ID: n.ID, IPAM: ipam})
	if subnet.Gateway == "" { // the network does not exist yet
		free--
	}
	if need <= free {
		return nil
	}
	return errdefs.Conflict(fmt.Errorf("subnet %s of network %s has no room for %d stable slots: with the VIP and the nodes they need %d more addresses, and %d are free: run fewer replicas, or use a network with a larger --subnet",
		cmp.Or(subnet.Range, subnet.Subnet), n.Spec.Annotations.Name, c.replicas, need, max(free, 0)))
}

// newAddrs counts the slots that have no address on a network yet, and the free addresses of the subnet that they take.
func (c *slotCheck) newAddrs(n *swarmapi.Network, subnet *swarmapi.IPAMConfig) (slots, addrs int) {
	pool, _ := addressPool(subnet)
	known, reserved := c.known(n), c.book.idleFixed(n.ID)
	fixed := model.SlotAddrs(addrIn(fixedAddrs(&c.spec.Task), n.ID), c.replicas)
	for i, addr := range fixed[:c.replicas] {
		if known[uint64(i+1)].IsValid() {
			continue
		}
		slots++
		if !addr.IsValid() || pool.Contains(addr) && !reserved[addr] && !c.book.isTaken(networkAddr{n.ID, addr}, "") {
			addrs++
		}
	}
	return slots, addrs
}

// describeRestarts says what happens to the tasks of a service that gets the label.
func (c *slotCheck) describeRestarts() string {
	// The tasks have passed protobuf, which turns empty lists into nil. SwarmKit's comparison tells the two apart.
	stored := new(swarmapi.Service)
	data, _ := c.spec.Marshal() // the update itself reports an error
	_ = stored.Spec.Unmarshal(data)
	var restarted []uint64
	for _, t := range c.tasks {
		if isCurrent(t) && t.NodeID != "" && t.Slot <= c.replicas && orchestrator.IsTaskDirty(stored, t, c.book.nodes[t.NodeID]) {
			restarted = append(restarted, t.Slot)
		}
	}
	name := c.spec.Annotations.Name
	text := fmt.Sprintf("service %s gets stable slots: no task restarts, and each slot keeps its present addresses", name)
	if len(restarted) > 0 {
		text = fmt.Sprintf("service %s gets stable slots: this update restarts %s", name, slotNames(name, restarted))
	}
	if census := takeCensus(c.tasks, c.replicas); len(census.surplus) > 0 && len(census.vacant) > 0 {
		text += fmt.Sprintf(". Slots are numbered without gaps, so ovnd stops %s, and starts %s", slotNames(name, census.surplus), slotNames(name, census.vacant))
	}
	return text
}

func slotNames(service string, slots []uint64) string {
	names := make([]string, 0, len(slots))
	for _, slot := range slices.Compact(slices.Sorted(slices.Values(slots))) {
		names = append(names, fmt.Sprintf("%s.%d", service, slot))
	}
	return strings.Join(names, ", ")
}

// checkKnowsSlots returns an error if a node could not keep the swarm's stable slots as its leader.
func checkKnowsSlots(sw *spec.Swarm, n *swarmapi.Node) error {
	if !inspect.LacksStableSlots(n) {
		return nil
	}
	services, err := sw.Services()
	for _, s := range services {
		if hasStableSlots(&s.Spec) {
			return errdefs.Conflict(fmt.Errorf("node %s cannot be a manager, because it cannot apply the %s of service %s: that needs ovnd instead of Docker",
				spec.Hostname(n), spec.SlotsLabel, s.Spec.Annotations.Name))
		}
	}
	return err
}

// SlotWarnings names the managers that cannot keep the swarm's stable slots. Such a manager has joined
// after the services were created. Only managers know of any.
func (c *Cluster) SlotWarnings() (warnings []types.Warning) {
	c.view(func(tx store.ReadTx) {
		managers, _ := store.FindNodes(tx, store.ByRole(swarmapi.NodeRoleManager)) // it fails only for other selectors
		for _, n := range managers {
			if inspect.LacksStableSlots(n) && len(stableServices(tx)) > 0 {
				warnings = append(warnings, types.Warning{
					Code: types.WarnOldManager, Level: types.LevelWarning,
					Cause: "Manager " + printable.Text(spec.Hostname(n)) + oldManagerEffect, Remedy: "Demote it",
				})
			}
		}
	})
	return warnings
}
