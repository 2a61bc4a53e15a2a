package workload

import (
	"net/netip"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/flow/flowlog"
	"github.com/ovnd/ovnd/internal/flow/flowtrack"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/policy/fault"
)

// faultLinger is how long a task that has ended keeps its addresses for the packets that a fault delays. Other nodes
// may refuse packets from an address without an owner. With sandbox.DrainTimeout it has to stay well below
// KillTimeout.
const faultLinger = 3 * time.Second

// Names implements [fault.Sandbox].
func (ns *namespace) Names() fault.Names {
	if service := ns.info.replaces.Load(); service != nil {
		return fault.NamesOf(ns.info.Name(), *service)
	}
	return fault.NamesOf(ns.info.Name(), ns.info.compose.Name())
}

// LookedUp implements [fault.Sandbox].
func (ns *namespace) LookedUp(addr netip.Addr, match func(name string) bool) bool {
	return ns.flows.Lookups.Find(addr, match) != ""
}

// Connections implements [fault.Sandbox].
func (ns *namespace) Connections() []flowtrack.Flow {
	flows, err := connectionsOf(ns.pid(), notIn(unix.BPF_TCP_TIME_WAIT, unix.BPF_TCP_SYN_SENT))
	if !ns.info.hasEnded() {
		ns.info.warn("list its connections: a fault may leave idle ones open", err)
	}
	return flows
}

// awaitDelayed returns when the task's packets that wait for faults are sent.
func (t *Task) awaitDelayed() {
	t.currentMembership().Switch().AwaitDelayed(t.ns, faultLinger)
}

// FaultsOutside returns the faults that a flow of the task to a host outside meets.
func (t *Task) FaultsOutside(protocol uint8, to netip.AddrPort) (list []types.FaultRequest) {
	for _, f := range t.currentMembership().Switch().FaultsOutside(t.ns, protocol, to) {
		list = append(list, f.FaultRequest)
	}
	return list
}

// SurveyFault returns what the node's tasks show of the ends of a fault.
func (r *Runner) SurveyFault(f *fault.Fault) (survey fault.Survey) {
	for _, t := range r.all() {
		names := t.ns.Names()
		if t.hasEnded() || !f.Matches(names) {
			continue
		}
		survey.Parties = append(survey.Parties, t.party(f))
		for _, to := range f.Ends[1] {
			if to.MayBeHost() && !slices.Contains(survey.Hosts, to.Pattern) && t.ns.knowsHost(to, r.cfg.Overlay.Store.Networks()) {
				survey.Hosts = append(survey.Hosts, to.Pattern)
			}
		}
	}
	return survey
}

// knowsHost reports whether the task has got an address outside for a name, by DNS or --add-host.
func (ns *namespace) knowsHost(host fault.Target, networks []*directory.Snapshot) bool {
	return slices.ContainsFunc(ns.flows.Lookups.All(), func(l flowlog.Lookup) bool {
		return host.MatchesHost(l.Name) && !slices.ContainsFunc(networks, func(n *directory.Snapshot) bool { return n.Contains(l.Addr) })
	})
}

// party describes a task at an end of a fault.
func (t *Task) party(f *fault.Fault) fault.Party {
	p := fault.Party{Name: t.Name(), Service: t.compose.Name(), Published: make(map[uint16]uint16)}
	if service := t.replaces.Load(); service != nil {
		p.Service = *service
	}
	t.mu.Lock()
	p.HostNetwork = t.net.box.HostNetwork
	p.SharesNetwork = t.net.box.JoinNetwork != 0
	p.Running = t.net.interfaces.connected()
	p.Gateway = t.net.interfaces.bridge() != nil
	p.NoTUN = t.net.lacksTUN()
	p.AnyNetwork = t.isTest || t.proc.session == nil // the test's command joins the networks of published ports
	for _, in := range t.net.interfaces.own() {
		p.Networks = append(p.Networks, in.NetworkID)
	}
	for _, port := range t.ports.describe() {
		if f.HasPort(port.Published) || f.HasPort(port.Target) {
			p.Published[port.Published] = port.Target
		}
	}
	t.mu.Unlock()
	delete(p.Published, 0)
	if p.Running && !t.bare {
		p.Listens = t.listensOn(f)
	}
	return p
}

// listensOn returns those of a fault's ports on which the task listens, or nil if that is unknown.
func (t *Task) listensOn(f *fault.Fault) []uint16 {
	sockets, err := t.Listeners()
	if err != nil {
		return nil
	}
	ports := []uint16{}
	for _, s := range sockets {
		if port := s.Addr.Port(); f.HasPort(port) && !slices.Contains(ports, port) {
			ports = append(ports, port)
		}
	}
	return ports
}

// followFaults makes the ports at localhost wait for their servers while the test's command is at an end of a fault.
func (c *testCommand) followFaults() (stop func()) {
	m := c.currentMembership()
	err := m.WatchFaults(func(faults []*fault.Fault) error {
		names := c.ns.Names()
		return c.runner.localhost.HoldHandshakes(slices.ContainsFunc(faults, func(f *fault.Fault) bool { return f.Matches(names) }))
	})
	c.warn("apply faults to its ports at localhost", err)
	return func() { _ = m.WatchFaults(nil) } // only a watcher fails
}
