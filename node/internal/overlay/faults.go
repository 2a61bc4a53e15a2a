package overlay

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/policy/fault"
	"github.com/ovnd/ovnd/netstack"
)

var _ fault.Balancer = (*Balancer)(nil)

// PutFault applies a fault for the time of a lease, or renews that. The error's text calls the node "it".
func (m *Membership) PutFault(f *fault.Fault) (applied fault.Applied, err error) {
	if f, applied.New, err = m.faults.Put(f); err != nil {
		return applied, err
	}
	if applied.New {
		if err := m.applyToOpenConnections(f); err != nil {
			m.faults.Remove(f.ID)
			return fault.Applied{}, err
		}
	}
	applied.Idle, applied.Counts = !m.sw.HasFaultEnd(f, applied.New), f.Counts()
	return applied, nil
}

// applyToOpenConnections makes a new fault hold for the connections that are older, or returns why it cannot.
func (m *Membership) applyToOpenConnections(f *fault.Fault) error {
	if f.Reset {
		m.sockets.review()
		m.sw.ResetConnections()
		return nil
	}
	// From now on new connections take the switch.
	if b := m.sockets.find(func(b *bypass) bool { return slices.Contains(b.faults(), f) }); b != nil {
		return fmt.Errorf("an open connection from %s to port %d of %s bypasses the node's switch: inject the fault before the connection opens",
			m.nameAt(b.networkID, b.from), b.to.Port(), m.nameAt(b.networkID, b.to.Addr()))
	}
	return nil
}

// FaultParties returns the endpoints in the node's directory that are at an end of a fault.
func (m *Membership) FaultParties(f *fault.Fault) (list []fault.Party) {
	for _, snap := range m.store.Networks() {
		for ep := range snap.Endpoints.Values() {
			p := fault.Party{Name: ep.Name, Service: fault.ServiceAt(ep), Running: true}
			if ep.Kind != directory.Task || !f.Matches(p.Names()) {
				continue
			}
			if !snap.Ingress {
				p.Networks = []string{snap.ID}
			}
			list = append(list, p)
		}
	}
	return list
}

// WatchFaults is [fault.Set.Watch] for the node's faults.
func (m *Membership) WatchFaults(watcher func([]*fault.Fault) error) error {
	return m.faults.Watch(watcher)
}

// RemoveFault returns when a fault has ended on this node.
func (m *Membership) RemoveFault(id string) { m.faults.Remove(id) }

// FaultsOf returns the faults that a flow of one of this node's sandboxes meets. protocol is the number in the IP header.
func (m *Membership) FaultsOf(sandboxID, networkID string, protocol uint8, to netip.AddrPort) (list []types.FaultRequest) {
	snap := m.store.Load(networkID)
	if snap == nil {
		return nil
	}
	for addr, ep := range snap.Endpoints.All() {
		if ep.SandboxID != sandboxID || addr.Is4() != to.Addr().Is4() {
			continue
		}
		for _, f := range m.sw.FaultsBetween(networkID, protocol, netip.AddrPortFrom(addr, 0), to) {
			list = append(list, f.FaultRequest)
		}
	}
	return list
}

// nameAt returns the name of an endpoint, or else its address.
func (m *Membership) nameAt(networkID string, addr netip.Addr) string {
	if snap := m.store.Load(networkID); snap != nil && snap.Endpoints.At(addr) != nil {
		return snap.Endpoints.At(addr).Name
	}
	return addr.String()
}

// faults returns those that a connection would meet in the switch.
func (b *bypass) faults() []*fault.Fault {
	return b.sw.FaultsBetween(b.networkID, encap.ProtocolTCP, netip.AddrPortFrom(b.from, 0), b.to)
}

// isReset reports whether a fault refuses a connection.
func (b *bypass) isReset() bool {
	return slices.ContainsFunc(b.faults(), func(f *fault.Fault) bool { return f.Reset })
}

// A hostSandbox implements [fault.Sandbox] for a [StackHost], which is never on the gateway bridge.
type hostSandbox struct {
	*netstack.Host
	names fault.Names
}

func (h hostSandbox) Names() fault.Names                        { return h.names }
func (hostSandbox) LookedUp(netip.Addr, func(string) bool) bool { return false }
