package discovery

import (
	"fmt"
	"net/netip"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// add adds or changes a local endpoint, and sets the fields that depend on the node.
func (n *network) add(ep directory.Endpoint) error {
	if err := checkID(ep.ID); err != nil {
		return fmt.Errorf("endpoint %s: %w", ep.Name, err)
	}
	if ep.Name == "" && ep.Kind == directory.Task {
		return fmt.Errorf("endpoint %s has no name", ep.ID)
	}
	bits := n.bits(ep.Addr)
	if bits < 0 {
		return fmt.Errorf("endpoint %s: address %s lies in no subnet of network %s", ep.ID, ep.Addr, n.cfg.Name)
	}
	holder := n.otherAt(&ep)
	if holder != "" && !directory.IsYielding(holder) {
		return fmt.Errorf("endpoint %s: address %s belongs to endpoint %s of this node", ep.ID, ep.Addr, holder)
	}
	if len(ep.Ports) > 0 && !n.cfg.Ingress {
		return fmt.Errorf("endpoint %s: ports are published on the ingress network, not on %s", ep.ID, n.cfg.Name)
	}
	if ep.VIP.IsValid() && n.bits(ep.VIP) < 0 {
		return fmt.Errorf("endpoint %s: virtual address %s lies in no subnet of network %s", ep.ID, ep.VIP, n.cfg.Name)
	}
	if ep.MAC == (encap.MAC{}) {
		ep.MAC = encap.EndpointMAC(ep.Addr)
	}
	ep.NodeID, ep.VTEP = n.self.name, n.self.vtep

	e, err := newEntry(&ep, bits)
	if err == nil && n.opts.Encrypted {
		ep.Owner = n.self.trust.own.NodeID
		e, err = n.signEntry(&ep, bits, e, n.entries[ep.ID])
	}
	if err != nil {
		return fmt.Errorf("endpoint %s: %w", ep.ID, err)
	}
	if holder != "" {
		n.remove(holder)
	}
	n.local[ep.ID], n.entries[ep.ID] = ep, e
	n.noteChange(ep.ID)
	return nil
}

// otherAt returns the ID of another local endpoint with the address of ep, or "".
func (n *network) otherAt(ep *directory.Endpoint) string {
	for id, other := range n.local {
		if other.Addr == ep.Addr && id != ep.ID {
			return id
		}
	}
	return ""
}

// newEntry creates the records of a local endpoint.
func newEntry(ep *directory.Endpoint, bits int) (e entry, err error) {
	if e.location, err = marshalLocation(ep, bits); err != nil || ep.Kind == directory.LoadBalancer {
		return e, err
	}
	marshal := marshalNames
	if ep.Pending {
		marshal = marshalPendingNames
	}
	record, err := marshal(ep)
	if err != nil {
		return e, err
	}
	// Refuse records that other nodes would refuse here, so that the user sees the
	// error.
	if _, err = parseNameRecord(record); err != nil {
		return e, err
	}
	if ep.Pending {
		e.starting = record
		return e, nil
	}
	e.naming, e.parts = record, splitRecord(record)
	return e, nil
}

// marshalPendingNames encodes the record of a pending endpoint. It has ports only if load balancers may try the endpoint,
// and only as many as fit, because this record does not travel in parts. The others are announced when the task is ready.
func marshalPendingNames(ep *directory.Endpoint) ([]byte, error) {
	names := *ep
	if !ep.AwaitsListener() {
		names.Ports = nil
	}
	for {
		record, err := marshalNames(&names)
		if len(record) <= maxGossiped || len(names.Ports) == 0 {
			return record, err
		}
		names.Ports = names.Ports[:len(names.Ports)/2]
	}
}

// remove removes a local endpoint. It reports whether the endpoint existed.
func (n *network) remove(id string) bool {
	_, ok := n.local[id]
	delete(n.local, id)
	delete(n.entries, id)
	n.noteChange(id)
	return ok
}

// bits returns the prefix length of the subnet that contains a, or -1 if none does.
func (n *network) bits(a netip.Addr) int {
	for _, s := range n.cfg.Subnets {
		if s.Prefix.Contains(a) {
			return s.Prefix.Bits()
		}
	}
	return -1
}
