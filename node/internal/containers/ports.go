package containers

import (
	"maps"
	"net/netip"
	"slices"

	"github.com/moby/moby/api/types/network"

	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/node/internal/workload"
)

// isFixed reports whether a client has asked for one certain port of the machine.
func isFixed(p workload.Port) bool { return p.First != 0 && p.First == p.Last }

// warnOpenPorts says that other machines reach a port of Compose. They do not on the node that Compose starts itself,
// so a user may not expect it after `ovnd up`. A port with an address, also 0.0.0.0, is the user's decision.
func (s *Store) warnOpenPorts(rec *record) []string {
	binding, _ := s.hostBinding(rec) // its start reports that
	isOpen := func(b network.PortBinding) bool { return !b.HostIP.IsValid() && binding.IsUnspecified() }
	hasOpen := slices.ContainsFunc(slices.Concat(slices.Collect(maps.Values(rec.HostConfig.PortBindings))...), isOpen)
	if !hasOpen || !directory.ComposeServiceOf(rec.Config.Labels).IsValid() || !s.cfg.Overlay.PublishesEverywhere() {
		return nil
	}
	return []string{`Its published ports are open to everybody in this machine's networks. To keep them local, write 127.0.0.1: before them, ` +
		`or run "ovnd down" and "ovnd up --publish-addr 127.0.0.1"`}
}

// reservePorts keeps fallback ports off the numbers that a container asks for, also while it does not run.
func (s *Store) reservePorts(rec *record) (release func()) {
	return s.cfg.Overlay.HostPorts.Reserve(rec.fixedPorts())
}

// fixedPorts returns the ports of the machine that a container asks for by their number.
func (rec *record) fixedPorts() (ports []directory.Port) {
	requests, _ := rec.portRequests(netip.Addr{}) // its start reports that
	for _, p := range requests {
		if isFixed(p) {
			ports = append(ports, directory.Port{Protocol: p.Protocol, Published: p.First})
		}
	}
	return ports
}

// portsToRestore returns the ports of a restored task. Those whose numbers the node has chosen keep them.
func (s *Store) portsToRestore(rec *record) []workload.Port {
	requests, _ := s.portRequests(rec) // the task was prepared with them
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
