package workload

import (
	"cmp"
	"slices"

	"github.com/prometheus/procfs"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/node/internal/overlay"
)

// Counters describes the tasks that run, by the counters of the switch.
func (r *Runner) Counters(stats dataplane.Stats) []types.TaskCounters {
	ports := make(map[string]*dataplane.PortStats, len(stats.Ports))
	for i := range stats.Ports {
		ports[stats.Ports[i].EndpointID] = &stats.Ports[i]
	}
	list := []types.TaskCounters{}
	for _, t := range r.all() {
		c, connected := t.counters(ports)
		if !connected {
			continue
		}
		if !t.bare {
			// A connection that bypasses the switch has both ends in the task's namespace. The node's end is
			// not established while it opens or closes, so the difference can be negative for a moment.
			c.Connections = max(establishedTCP(t.InitPID())-t.ns.host.NodeSockets(), 0)
		}
		list = append(list, c)
	}
	slices.SortFunc(list, func(a, b types.TaskCounters) int { return cmp.Compare(a.Name, b.Name) })
	return list
}

func (t *Task) counters(ports map[string]*dataplane.PortStats) (c types.TaskCounters, connected bool) {
	c = types.TaskCounters{ID: t.id, Name: t.Name(), Networks: []types.TaskNetCounters{}}
	if t.spec != nil {
		c.TaskID, c.Service, c.ServiceID = t.spec.ID, cmp.Or(t.spec.ServiceName, t.compose.Name()), t.spec.ServiceID
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, in := range t.net.interfaces {
		p := ports[in.EndpointID]
		if p == nil {
			continue
		}
		nw := types.TaskNetCounters{
			ID: in.NetworkID, Name: in.NetworkName, Address: in.addr(), Traffic: overlay.TrafficOf(p.In, p.Out), Drops: p.Drops,
		}
		overlay.AddTraffic(&c.Traffic, nw.Traffic)
		c.Networks = append(c.Networks, nw)
	}
	return c, t.net.interfaces.connected()
}

// establishedTCP returns the number of established TCP sockets in a process's
// network namespace, or 0 if the process has ended. It does not list them, so the
// number does not affect its duration.
func establishedTCP(pid int) int {
	if pid == 0 {
		return 0
	}
	proc, err := procfs.NewProc(pid)
	if err != nil {
		return 0
	}
	snmp, err := proc.Snmp()
	if err != nil || snmp.CurrEstab == nil {
		return 0
	}
	return int(*snmp.CurrEstab)
}
