package overlay

import (
	"net"
	"net/netip"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/firewall"
	"github.com/ovnd/ovnd/internal/flow/flowlog"
	"github.com/ovnd/ovnd/netstack"
)

// Meter returns the meter for a new port of the switch, or nil without a flow log.
func (m *Membership) Meter(networkID string, addr netip.Addr, owner *flowlog.Owner) *flowlog.Meter {
	if m.flows == nil {
		return nil
	}
	return m.overlay.Meters.New(networkID+"/"+addr.String(), m.namer(networkID, addr, owner))
}

func (m *Membership) namer(networkID string, addr netip.Addr, owner *flowlog.Owner) *flowlog.PortNamer {
	p := &flowlog.PortNamer{Owner: owner, NetworkID: networkID, Addr: addr, Store: m.store, VTEP: m.vtep, Forbids: m.forbids}
	if networkID == BridgeID {
		p.Leaves = m.leaves
	}
	return p
}

// leaves reports whether the gateway passes a flow on, unless a list of allowed hosts denies it.
func (m *Membership) leaves(protocol uint8, to netip.AddrPort) bool {
	_, ok := m.bridge.Permits(protocol, to)
	return ok
}

// localCounter returns [netstack.HostConfig.DialedLocal] for a host.
func (m *Membership) localCounter(networkID string, addr netip.Addr, owner *flowlog.Owner) func(netip.AddrPort, error) *flowlog.Conn {
	namer := m.namer(networkID, addr, owner)
	return func(to netip.AddrPort, err error) *flowlog.Conn {
		edge, _ := namer.Edge(firewall.Flow{Protocol: encap.ProtocolTCP, Remote: to}) // its owner forwards nothing
		return m.flows.Dialed(edge, flowlog.VerdictOf(err))
	}
}

// forbids reports whether rules or the egress refuse a flow of a port.
func (m *Membership) forbids(networkID string, f firewall.Flow) bool {
	if networkID != BridgeID {
		return m.rules.Denies(networkID, f)
	}
	return !m.leaves(f.Protocol, f.Remote) || m.bridge.guards.Denies(f)
}

// balancerMeter returns the meter for a load balancer, or nil. Only its clients behind external VTEPs have no
// meter of their own.
func (n *networks) balancerMeter(networkID string, addr netip.Addr) *flowlog.Meter {
	if snap := n.store.Load(networkID); n.flows == nil || snap == nil || len(snap.StaticVTEPs) == 0 {
		return nil
	}
	return flowlog.NewMeter(n.flows, &flowlog.PortNamer{NetworkID: networkID, Addr: addr, Store: n.store, VTEP: n.vtep, Forbids: n.rules.Denies})
}

// CountOutside counts a dial of the host's owner to a name or address outside, which the machine has made for it.
// c is nil unless the verdict is OK.
func (h *StackHost) CountOutside(protocol uint8, name string, port uint16, c net.Conn, verdict flowlog.Verdict) net.Conn {
	if h.owner == nil {
		return c
	}
	return netstack.Counted(c, h.flows.Dialed(h.owner.EdgeTo(name, protocol, port), verdict))
}

// checkFlowLog reports that the flow log does not reach the disk.
func (h *health) checkFlowLog() {
	if h.flows == nil {
		return
	}
	if err := h.flows.Err(); err != nil {
		h.add(types.WarnFlowLog, types.LevelWarning, "The flow log cannot be saved: "+err.Error(),
			`Free space in the state directory, or run "ovnd down" and "ovnd up --no-flow-log"`)
	}
}
