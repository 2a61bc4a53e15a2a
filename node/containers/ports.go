package containers

import (
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/node/workload"
)

// isFixed reports whether a client has asked for one certain port of the machine.
func isFixed(p workload.Port) bool { return p.First != 0 && p.First == p.Last }

// reservePorts keeps fallback ports off the numbers that a container asks for, also while it does not run.
func (s *Store) reservePorts(rec *record) (release func()) {
	requests, _ := rec.portRequests() // its start reports that
	var ports []directory.Port
	for _, p := range requests {
		if isFixed(p) {
			ports = append(ports, directory.Port{Protocol: p.Protocol, Published: p.First})
		}
	}
	return s.cfg.Overlay.HostPorts.Reserve(ports)
}

// portsToRestore returns the ports of a restored task. Those whose numbers the node has chosen keep them.
func (rec *record) portsToRestore() []workload.Port {
	requests, _ := rec.portRequests() // the task was prepared with them
	if rec.Starting && !rec.isolated() {
		return requests
	}
	var list []workload.Port
	for i, open := range rec.Ports {
		protocol, _ := portProtocol(open.Protocol) // the same
		p := workload.Port{Protocol: protocol, Target: open.Target, HostIP: open.HostIP}
		if len(requests) == len(rec.Ports) && requests[i].Target == p.Target {
			p = requests[i]
		}
		if !isFixed(p) {
			p.First, p.Last = open.Published, open.Published
		}
		list = append(list, p)
	}
	return list
}
