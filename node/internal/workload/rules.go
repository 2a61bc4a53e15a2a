package workload

import (
	"context"
	"net"
	"net/netip"
	"slices"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/firewall"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/policy"
	"github.com/ovnd/ovnd/internal/policy/access"
	"github.com/ovnd/ovnd/internal/proc/proctree"
)

// firstEphemeral is the lowest port that Linux gives to a client by default.
const firstEphemeral = 32768

// awaitRules returns when the node has the rules of a new task's service.
func (r *Runner) awaitRules(ctx context.Context, spec *model.Task) error {
	m, err := r.Membership()
	if err != nil {
		return err
	}
	patience, cancel := context.WithTimeout(ctx, attachTimeout)
	defer cancel()
	return m.Rules().Await(patience, spec.ServiceID, spec.ServiceLabels)
}

// followLabels keeps the allowed hosts, the balancing, the names and the IPv6 of a service's task current, until the task ends.
func (t *Task) followLabels() {
	rules := t.currentMembership().Rules()
	update := func() (changed, retry <-chan struct{}) {
		changed = rules.NextChange()
		t.applyEgress(rules.Egress(t.spec.ServiceID))
		balance, stable := rules.Balance(t.spec.ServiceID), rules.StableSlots(t.spec.ServiceID)
		t.mu.Lock()
		t.net.announceLabels(balance, stable)
		t.net.followClientAddress()
		t.mu.Unlock()
		t.applyDrainDelay(rules.DrainDelay(t.spec.ServiceID))
		return changed, t.applyIPv6Label(rules.IPv6(t.spec.ServiceID))
	}
	changed, retry := update()
	go func() {
		for {
			select {
			case <-changed:
			case <-retry:
			case <-t.ended:
				return
			}
			changed, retry = update()
		}
	}()
}

// protect applies the rules of the task's service to an interface. Call it before the switch has the
// interface's port. A further call replaces the rules without a gap.
func (n *taskNetwork) protect(in *networkInterface, connections func() []firewall.Flow) {
	var service access.Service
	switch {
	case in.attachment == nil:
		return
	case in.attachment.Service != nil:
		b := in.attachment.Service
		service = access.Service{ID: b.ID, HadRules: policy.Guards(n.info.spec.ServiceLabels), Published: b.Ports, Header: n.target.headerPorts()}
	case n.standsFor != nil:
		service = *n.standsFor
	default:
		return
	}
	if in.unprotect != nil {
		defer in.unprotect()
	}
	service.Connections, in.connections = connections, connections
	in.unprotect = n.membership.Rules().Protect(in.NetworkID, in.addr(), service)
}

// ObeyRulesOf applies the rules of a service with some labels to a sandbox that takes its place.
func (t *Task) ObeyRulesOf(serviceID, name string, labels map[string]string) {
	t.replaces.Store(&name)
	t.mu.Lock()
	defer t.mu.Unlock()
	t.net.standFor(&access.Service{ID: serviceID, HadRules: policy.Guards(labels)})
}

func (n *taskNetwork) standFor(service *access.Service) {
	n.standsFor = service
	for _, in := range n.interfaces {
		if in.port != nil && in.unprotect == nil {
			n.protect(in, n.ns.connectionsForRules)
		}
	}
}

// connectionsForRules returns the open connections of the task's sandbox.
func (ns *namespace) connectionsForRules() []firewall.Flow {
	flows, err := connectionsOf(ns.pid(), func(state uint64) bool { return state != unix.BPF_TCP_TIME_WAIT })
	if !ns.info.hasEnded() {
		ns.info.warn("list its connections: new rules may leave them open", err)
	}
	return flows
}

// connectionsOf returns the TCP connections and the connected UDP sockets in the network namespace of a process.
// wanted selects them by their state.
func connectionsOf(pid int, wanted func(state uint64) bool) ([]firewall.Flow, error) {
	tcp, err := proctree.TCPSockets(proctree.Dir(pid))
	udp := proctree.UDPSockets(proctree.Dir(pid))
	return slices.Concat(flowsOf(encap.ProtocolTCP, tcp, wanted), flowsOf(encap.ProtocolUDP, udp, wanted)), err
}

// flowsOf returns the flows of a protocol's sockets. A flow is inbound if a listener has its port. Without a
// listener it is outbound, unless the program must have bound the port itself: then it may be a server that has
// closed its listener, and the opener is unknown.
func flowsOf(protocol uint8, sockets procfs.NetIPSocket, wanted func(state uint64) bool) (flows []firewall.Flow) {
	listening := make(map[uint64]bool)
	for _, s := range sockets {
		listening[s.LocalPort] = listening[s.LocalPort] || s.RemPort == 0
	}
	for _, s := range sockets {
		if s.RemPort == 0 || !wanted(s.St) {
			continue
		}
		f := firewall.Flow{Protocol: protocol, Local: addrPortOf(s.LocalAddr, s.LocalPort), Remote: addrPortOf(s.RemAddr, s.RemPort)}
		f.Inbound = listening[s.LocalPort]
		f.OpenerUnknown = !f.Inbound && s.LocalPort < firstEphemeral
		flows = append(flows, f)
	}
	return flows
}

func addrPortOf(ip net.IP, port uint64) netip.AddrPort {
	addr, _ := netip.AddrFromSlice(ip)
	return netip.AddrPortFrom(addr.Unmap(), uint16(port))
}
