package node

import (
	"cmp"
	"slices"

	"github.com/prometheus/procfs"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/node/overlay"
)

// counters describes the sandboxes that run.
func (s *sandboxes) counters(stats dataplane.Stats) []types.TaskCounters {
	ports := make(map[string]*dataplane.PortStats, len(stats.Ports))
	for i := range stats.Ports {
		ports[stats.Ports[i].EndpointID] = &stats.Ports[i]
	}
	list := []types.TaskCounters{}
	s.mu.Lock()
	inits := make([]int, 0, len(s.byID))
	for _, st := range s.byID {
		if !st.ended() && st.connected() {
			list = append(list, st.counters(ports))
			inits = append(inits, st.namespacePID())
		}
	}
	s.mu.Unlock()
	for i := range list {
		list[i].Connections = establishedTCP(inits[i]) // reads /proc: not under the lock
	}
	slices.SortFunc(list, func(a, b types.TaskCounters) int { return cmp.Compare(a.Name, b.Name) })
	return list
}

func (st *sandboxState) counters(ports map[string]*dataplane.PortStats) types.TaskCounters {
	c := types.TaskCounters{ID: st.Spec.ID, Name: st.Spec.Name, Networks: []types.TaskNetCounters{}}
	if st.Task != nil {
		t := &st.Task.Task
		c.TaskID, c.Service, c.ServiceID = t.ID, t.ServiceName, t.ServiceID
	}
	for _, in := range st.interfaces {
		p := ports[in.EndpointID]
		if p == nil {
			continue
		}
		nw := types.TaskNetCounters{
			ID: in.NetworkID, Name: in.NetworkName, Address: in.Addrs[0].Addr(), Traffic: overlay.TrafficOf(p.In, p.Out), Drops: p.Drops,
		}
		overlay.AddTraffic(&c.Traffic, nw.Traffic)
		c.Networks = append(c.Networks, nw)
	}
	return c
}

// namespacePID returns a process in the sandbox's network namespace, or 0 if the
// sandbox has no namespace of its own.
func (st *sandboxState) namespacePID() int {
	if st.Spec.Bare {
		return 0
	}
	return st.Init.PID
}

// establishedTCP returns the number of established TCP connections in a process's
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
