package overlay

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/fault"
	"github.com/ovnd/ovnd/internal/model/directory"
)

var _ fault.Balancer = (*Balancer)(nil)

// PutFault applies a fault for the time of a lease, or renews that. The error's text calls the node "it".
func (m *Membership) PutFault(f *fault.Fault) (applied fault.Applied, err error) {
	if applied.New, err = m.faults.Put(f); !applied.New {
		return applied, err
	}
	// From now on new connections take the switch.
	if b := m.sockets.find(func(b *bypass) bool { return slices.Contains(b.faults(), f) }); b != nil {
		m.faults.Remove(f.ID)
		return fault.Applied{}, fmt.Errorf("the kernel carries an open connection from %s to port %d of %s past its switch: make the fault before that connection",
			m.nameAt(b.networkID, b.from), b.to.Port(), m.nameAt(b.networkID, b.to.Addr()))
	}
	for _, snap := range m.store.Networks() {
		for ep := range snap.Endpoints.Values() {
			for i := range f.Ends {
				matches := ep.Kind == directory.Task && f.Ends[i].Matches(fault.NamesOf(ep.Name, ep.ServiceName))
				applied.Known[i] = applied.Known[i] || matches
			}
		}
	}
	return applied, nil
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
