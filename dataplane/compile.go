package dataplane

import (
	"maps"
	"net/netip"
	"slices"

	"github.com/ovnd/ovnd/dataplane/udp"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// sources are the inputs of a forwarding table, in addition to the snapshot.
type sources struct {
	ports    map[netip.Addr]*Port // of this node, by address
	balancer *Port                // the port with the VIPs; nil on a network without VIPs
	owners   map[string]*sealedPeer
	// withPath are the nodes that have a path, by VTEP.
	withPath map[netip.Addr]*sealedPeer
	// sealedTo are the nodes of a plain network that get no VXLAN although no NAT lies between, by
	// VTEP. One is nil while its key is unknown.
	sealedTo map[netip.Addr]*sealedPeer
	// routesVia counts the routes by VTEP. The next version takes it over.
	routesVia map[*plainPeer]int
}

// compileLocked builds the forwarding state of snap. It takes over all routes of the
// earlier version old that cannot have changed, so that a changed endpoint costs
// the same in a large network as in a small one. old may be nil. s.mu is held.
func (s *Switch) compileLocked(snap *directory.Snapshot, old *network) *network {
	n := &network{
		account: s.accountLocked(snap.ID),
		snap:    snap,
		star:    isStar(snap),
		mtu:     snap.MTU,
		vteps:   make(map[netip.Addr]networkVTEP, len(snap.Peers)+len(snap.StaticVTEPs)),
	}
	if n.mtu <= 0 {
		n.mtu = encap.DefaultMTU
	}
	n.mtu = min(n.mtu, udp.MaxSend-encap.SealedOverhead) // one datagram has to hold it
	if len(snap.Subnets) > 0 {
		n.gatewayMAC = encap.EndpointMAC(snap.Subnets[0].Gateway)
	}
	n.addPortsLocked(s)
	switch {
	case n.star, s.cfg.NoUnderlay:
	case snap.Encrypted:
		n.addSealedPeersLocked(s)
	default:
		n.addSealingsLocked(s)
		n.addMembersLocked(s)
		n.addSealedPeersLocked(s)
		n.addWatchesLocked(s, old)
	}
	c := compilation{Switch: s, network: n}
	if old != nil && n.resembles(old) {
		c.updateLocked(old)
	} else {
		c.allLocked()
	}
	n.fib = c.fib.Map()
	if snap.Multicast || snap.Bridge {
		n.groups = c.groupsLocked()
	}
	n.faults = s.faultTableLocked(snap)
	return n
}

// addPortsLocked records the addresses of this node's ports. If several ports have the same
// address, the last one gets it.
func (n *network) addPortsLocked(s *Switch) {
	n.from.ports, n.byMAC = make(map[netip.Addr]*Port), make(map[encap.MAC]*Port)
	for _, p := range s.ports {
		if p == nil || p.cfg.NetworkID != n.snap.ID {
			continue
		}
		for _, a := range p.cfg.Addrs {
			n.from.ports[a] = p
		}
		if n.isBridge() && p.ethernet {
			n.addBridgePort(p)
		}
		if p.stack != nil && p.stack.vips && n.from.balancer == nil {
			n.from.balancer = p
		}
		if p.stack != nil && p.stack.hub {
			n.hub = p
		}
	}
}

// addMembersLocked adds the VTEPs that may send on a plain network.
func (n *network) addMembersLocked(s *Switch) {
	for addr, name := range n.snap.Peers {
		if _, sealed := n.from.sealedTo[addr]; s.foreign(addr) && !s.crosses(addr) && !sealed {
			n.vteps[addr] = networkVTEP{peer: s.plainPeerLocked(addr), docker: directory.IsDocker(name)}
		}
	}
	for _, v := range n.snap.StaticVTEPs {
		if !s.foreign(v.VTEP) {
			continue
		}
		e := n.vteps[v.VTEP]
		e.peer, e.static, e.learn = s.deviceLocked(n.snap, v), true, e.learn || v.Learn
		n.vteps[v.VTEP] = e
		if v.Learn {
			n.learn = append(n.learn, e.peer)
		}
	}
	n.lowest = s.lowestNodes(n.snap)
	n.answersVIPs = n.lowest[0] == s.vtep
}

// deviceLocked returns the peer of an external VTEP. One at the address of a node has that node's port.
func (s *Switch) deviceLocked(snap *directory.Snapshot, v directory.StaticVTEP) *plainPeer {
	if _, isNode := snap.Peers[v.VTEP]; isNode {
		return s.plainPeerLocked(v.VTEP)
	}
	return s.plainPeerAtLocked(v.AddrPort(s.cfg.PeerPort))
}

// resembles reports whether the routes of the network can differ from those of an
// earlier version only at changed endpoints, VIPs or ports.
func (n *network) resembles(old *network) bool {
	return n.star == old.star && n.snap.Encrypted == old.snap.Encrypted &&
		slices.Equal(n.snap.Subnets, old.snap.Subnets) &&
		slices.Equal(n.snap.StaticVTEPs, old.snap.StaticVTEPs) &&
		n.from.balancer == old.from.balancer && n.hub == old.hub &&
		maps.Equal(n.from.owners, old.from.owners) && maps.Equal(n.from.sealedTo, old.from.sealedTo)
}

// A compilation computes the routes of a network.
type compilation struct {
	*Switch
	*network
	fib *directory.Editor[netip.Addr, route] //lockcheck:ignore a compilation lives within one hold of mu
}

// allLocked computes all routes.
func (c *compilation) allLocked() {
	c.fib = directory.NewEditor[netip.Addr, route](c.snap.Endpoints.Len() + c.snap.VIPs.Len())
	c.from.routesVia = make(map[*plainPeer]int)
	for addr := range c.snap.Endpoints.All() {
		c.setLocked(addr)
	}
	for vip := range c.snap.VIPs.All() {
		c.setLocked(vip)
	}
	for addr := range c.from.ports {
		c.setLocked(addr)
	}
	for _, sub := range c.snap.Subnets {
		if b, ok := sub.Broadcast(); ok {
			c.setLocked(b)
		}
	}
	for _, v := range c.snap.StaticVTEPs {
		if !v.Learn {
			c.setLocked(v.Addr)
		}
	}
}

// updateLocked computes the routes that may differ from those of an earlier version.
func (c *compilation) updateLocked(old *network) {
	c.fib = old.fib.Edit()
	c.from.routesVia = old.from.routesVia
	for addr := range c.snap.Endpoints.Changes(&old.snap.Endpoints, sameRoute) {
		c.setLocked(addr)
	}
	anyService := func(_, _ *directory.Service) bool { return true }
	for vip := range c.snap.VIPs.Changes(&old.snap.VIPs, anyService) {
		c.setLocked(vip)
	}
	for addr, p := range c.from.ports {
		if old.from.ports[addr] != p {
			c.setLocked(addr)
		}
	}
	for addr := range old.from.ports {
		if c.from.ports[addr] == nil {
			c.setLocked(addr)
		}
	}
}

// sameRoute reports whether two endpoints at one address have the same route.
func sameRoute(a, b *directory.Endpoint) bool {
	return a == b || a.VTEP == b.VTEP && a.MAC == b.MAC && a.Owner == b.Owner
}

// setLocked computes the route to an address, and removes it if there is none.
func (c *compilation) setLocked(addr netip.Addr) {
	if was, ok := c.fib.Get(addr); ok && was.via.vtep != nil {
		c.from.routesVia[was.via.vtep]--
		if c.from.routesVia[was.via.vtep] == 0 {
			delete(c.from.routesVia, was.via.vtep)
		}
	}
	r, ok := c.routeLocked(addr)
	if !ok {
		c.fib.Delete(addr)
		return
	}
	if r.via.vtep != nil {
		c.from.routesVia[r.via.vtep]++
	}
	c.fib.Set(addr, r)
}

// routeLocked computes the route to an address. A port of this node has priority over
// gossip.
func (c *compilation) routeLocked(addr netip.Addr) (r route, ok bool) {
	if p := c.from.ports[addr]; p != nil {
		return route{port: p, mac: p.cfg.MAC}, true
	}
	if _, ok := c.snap.VIPs.Get(addr); ok {
		if b := c.from.balancer; b != nil {
			return route{port: b, mac: b.cfg.MAC, vip: true}, true
		}
		return route{vip: true}, true
	}
	for _, sub := range c.snap.Subnets {
		if b, ok := sub.Broadcast(); ok && b == addr {
			return route{group: true}, true
		}
	}
	if c.star {
		return route{}, false
	}
	if ep, ok := c.snap.Endpoints.Get(addr); ok {
		return c.remoteRouteLocked(ep)
	}
	return c.staticRouteLocked(addr)
}

// remoteRouteLocked returns the route to an endpoint. An encrypted network has none to an
// endpoint whose owner is unknown.
func (c *compilation) remoteRouteLocked(ep *directory.Endpoint) (r route, ok bool) {
	r.mac = ep.MAC
	node, sealed := c.from.sealedTo[ep.VTEP]
	switch {
	case c.hub != nil:
		r.port = c.hub
	case !c.foreign(ep.VTEP):
	case c.snap.Encrypted:
		r.via.node = c.from.owners[ep.Owner]
		return r, r.via.node != nil
	case c.crosses(ep.VTEP):
		r.via.node = c.from.withPath[ep.VTEP]
		return r, r.via.node != nil
	case sealed:
		r.via.node, r.awaitsKey = node, node == nil
	default:
		r.via.vtep = c.plainPeerLocked(ep.VTEP)
	}
	return r, true
}

// staticRouteLocked returns the route to an address behind a VTEP outside the cluster.
func (c *compilation) staticRouteLocked(addr netip.Addr) (r route, ok bool) {
	if c.snap.Encrypted {
		return r, false
	}
	for _, v := range c.snap.StaticVTEPs {
		if !v.Learn && v.Addr == addr && c.foreign(v.VTEP) {
			r, ok = route{via: nextHop{vtep: c.deviceLocked(c.snap, v)}, mac: v.MAC}, true
		}
	}
	return r, ok
}

// foreign reports whether addr can be another VTEP's: it is not this node's, and of
// the underlay's family, or leads through NAT.
func (s *Switch) foreign(addr netip.Addr) bool {
	return !s.cfg.NoUnderlay && addr.IsValid() && addr != s.vtep && (addr.Is4() == s.local.Addr().Is4() || s.crosses(addr))
}
