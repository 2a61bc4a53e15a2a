package dataplane

import (
	"maps"
	"net/netip"
	"slices"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// receivers are the ports and next hops that get a copy of a packet.
type receivers struct {
	ports []*Port
	hops  []nextHop // one is empty while its node's key is unknown
}

// A groupTable has the receivers of the groups of one version of a network.
type groupTable struct {
	all     receivers // of broadcasts, 224.0.0.0/24 and all groups of IPv6
	byGroup map[netip.Addr]*receivers
	others  receivers // of a group without a known member: VTEPs whose groups are unknown
	static  receivers // the VTEPs outside the cluster

	hasNodes bool          // another node of the cluster is among the receivers
	joined   []netip.Addr  // the groups of this node's ports, sorted
	joinsUDP bool          // all devices accept UDP super-packets
	writers  []groupWriter // by shard
}

// receiversOf returns the receivers of a multicast or broadcast address.
func (t *groupTable) receiversOf(dst netip.Addr) *receivers {
	if !dst.IsMulticast() || dst.IsLinkLocalMulticast() || dst.Is6() {
		return &t.all
	}
	if r := t.byGroup[dst]; r != nil {
		return r
	}
	return &t.others
}

func (t *groupTable) group(addr netip.Addr) *receivers {
	if t.byGroup[addr] == nil {
		t.byGroup[addr] = new(receivers)
	}
	return t.byGroup[addr]
}

// groupsLocked computes the receivers on a network with multicast. Those of a network with an uplink are at its far end.
func (c *compilation) groupsLocked() *groupTable {
	t := &groupTable{byGroup: make(map[netip.Addr]*receivers), joinsUDP: true}
	if c.hub != nil {
		return t
	}
	for _, p := range c.ports {
		if p != nil && p.cfg.NetworkID == c.snap.ID && p.hasMulticast() {
			t.addPort(p)
		}
	}
	t.joined = slices.SortedFunc(maps.Keys(t.byGroup), netip.Addr.Compare)
	for _, v := range c.vteps {
		if v.static {
			t.static.hops = append(t.static.hops, nextHop{vtep: v.peer})
		}
	}
	t.all.hops, t.others.hops = slices.Clone(t.static.hops), slices.Clone(t.static.hops)
	for vtep, node := range c.snap.MulticastNodes() {
		if c.foreign(vtep) && !c.vteps[vtep].static {
			r, _ := c.remoteRouteLocked(&directory.Endpoint{VTEP: vtep, Owner: node.NodeID})
			groups, known := c.snap.Groups[node.Name]
			t.addNode(r.via, groups, known)
		}
	}
	for _, r := range t.byGroup {
		r.hops = append(r.hops, t.others.hops...)
	}
	for shard := range c.epochs {
		t.writers = append(t.writers, groupWriter{net: c.network, forwarder: c.receiver(shard)})
	}
	return t
}

func (t *groupTable) addPort(p *Port) {
	t.all.ports = append(t.all.ports, p)
	t.joinsUDP = t.joinsUDP && (p.stack != nil || p.writers[0].JoinsUDP())
	for _, addr := range p.groups.Groups() {
		r := t.group(addr)
		r.ports = append(r.ports, p)
	}
}

// addNode adds another node. While its groups are not known, as after a restart of either node, it gets all.
func (t *groupTable) addNode(hop nextHop, groups []netip.Addr, known bool) {
	t.hasNodes = true
	t.all.hops = append(t.all.hops, hop)
	if !known {
		t.others.hops = append(t.others.hops, hop)
	}
	for _, addr := range groups {
		r := t.group(addr)
		r.hops = append(r.hops, hop)
	}
}

// hasMulticast reports whether the port sends and receives multicast and broadcast, if its network has them.
func (p *Port) hasMulticast() bool { return p.stack == nil || p.stack.multicast }

// floods reports whether the network forwards a packet with a multicast or broadcast destination.
func (n *network) floods(ip encap.IP) bool {
	return n.groups != nil && !ip.Is6() && ip.Protocol != encap.ProtocolTCP && n.isGroup(encap.MAC{}, ip.Dst())
}

// groupMAC returns the MAC of a multicast or broadcast address.
func groupMAC(dst netip.Addr) encap.MAC {
	if dst.IsMulticast() {
		return encap.MulticastMAC(dst)
	}
	return encap.BroadcastMAC
}
