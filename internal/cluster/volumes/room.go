package volumes

import (
	"slices"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/manager/state/store"
)

// A demand is what tasks take from their node.
type demand struct {
	nanoCPUs, memory int64
	ports            []hostPort
}

type hostPort struct {
	protocol swarmapi.PortConfig_Protocol
	number   uint32
}

func (d *demand) add(t *swarmapi.Task) {
	if r := t.Spec.Resources; r != nil && r.Reservations != nil {
		d.nanoCPUs += r.Reservations.NanoCPUs
		d.memory += r.Reservations.MemoryBytes
	}
	if t.Endpoint == nil || t.Endpoint.Spec == nil {
		return
	}
	for _, p := range t.Endpoint.Spec.Ports {
		if p.PublishMode == swarmapi.PublishModeHost && p.PublishedPort != 0 {
			d.ports = append(d.ports, hostPort{p.Protocol, p.PublishedPort})
		}
	}
}

func hasDemand(t *swarmapi.Task) bool {
	var d demand
	d.add(t)
	return d.nanoCPUs > 0 || d.memory > 0 || len(d.ports) > 0
}

// readDemands lets the plan know how full the nodes are.
func (p *volumePlan) readDemands(tx store.ReadTx) {
	p.demands = make(map[string]*demand)
	for _, n := range p.nodes {
		tasks, _ := store.FindTasks(tx, store.ByNodeID(n.ID)) // it fails only for other selectors
		p.demands[n.ID] = new(demand)
		for _, t := range tasks {
			if isWanted(t) {
				p.demands[n.ID].add(t)
			}
		}
	}
}

// hasRoom reports whether a task that could also run elsewhere fits on a node. Once a task has a node, the scheduler only
// confirms it, or lets the task wait.
func (p *volumePlan) hasRoom(n *swarmapi.Node, t *swarmapi.Task) bool {
	taken := p.demands[n.ID]
	if p.isFull(n, t) || taken == nil || n.Description == nil || n.Description.Resources == nil {
		return !p.isFull(n, t)
	}
	var d demand
	d.add(t)
	all := n.Description.Resources
	fits := func(wanted, taken, all int64) bool { return wanted == 0 || wanted+taken <= all }
	return fits(d.nanoCPUs, taken.nanoCPUs, all.NanoCPUs) && fits(d.memory, taken.memory, all.MemoryBytes) &&
		!slices.ContainsFunc(d.ports, func(port hostPort) bool { return slices.Contains(taken.ports, port) })
}
