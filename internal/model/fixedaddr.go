package model

import (
	"net/netip"

	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/internal/label"
)

const (
	// OptionFixedAddr is the driver option of a service's network that has the service's fixed address there.
	// Docker's API has no field for it.
	OptionFixedAddr = "ovnd.ip"
	// EngineLabelFixedAddr is "true" on nodes that allocate fixed addresses when they lead the swarm.
	EngineLabelFixedAddr = "ovnd.fixed-addresses"
)

// A Reservation keeps addresses free for the services of a stack that is being deployed. It replaces the stack's
// earlier one.
type Reservation struct {
	Stack string
	// Addrs has the addresses by the name of their network. Without any, the reservation ends.
	Addrs map[string][]netip.Addr `json:",omitempty"`
}

// WithoutFixedAddrs returns the host name of a manager that does not allocate fixed addresses, if there is one.
func WithoutFixedAddrs(nodes []swarm.Node) (manager string, found bool) {
	for _, n := range nodes {
		if n.Spec.Role == swarm.NodeRoleManager && n.Description.Hostname != "" && n.Description.Engine.Labels[EngineLabelFixedAddr] != "true" {
			return n.Description.Hostname, true
		}
	}
	return "", false
}

// SlotAddrs returns the addresses of stable slots that begin at a fixed address. Slot 1 has its address even without replicas.
func SlotAddrs(first netip.Addr, replicas uint64) []netip.Addr {
	addrs := make([]netip.Addr, min(max(replicas, 1), MaxStableSlots))
	for i := range addrs {
		addrs[i] = first
		if next := first.Next(); next.IsValid() {
			first = next
		}
	}
	return addrs
}

// FixedAddrs returns the addresses that a service asks for on one of its networks. The manager refuses a malformed one.
func FixedAddrs(s *swarm.ServiceSpec, n swarm.NetworkAttachmentConfig) []netip.Addr {
	first, err := netip.ParseAddr(n.DriverOpts[OptionFixedAddr])
	if err != nil {
		return nil
	}
	if r := s.Mode.Replicated; label.StableSlots.Of(s.Labels) && r != nil && r.Replicas != nil {
		return SlotAddrs(first, *r.Replicas)
	}
	return []netip.Addr{first}
}
