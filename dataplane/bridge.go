package dataplane

import (
	"net/netip"
	"slices"

	"github.com/ovnd/ovnd/dataplane/internal/ether"
	"github.com/ovnd/ovnd/dataplane/lan"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/packet/ip6"
)

/* Bridges

On a bridge network, a packet for an address that a port was given goes to that port, whatever its MAC. So no container
can take a neighbour's traffic. All other packets go by their destination MAC, as on a Linux bridge: those for routers,
and for the addresses that containers have taken themselves. The switch learns MACs for that, but no IP addresses.

Only a port with NET_ADMIN sends and receives such packets. DHCP is the exception. */

// DHCP's ports (RFC 2131 §4.1).
const (
	dhcpServerPort = 67
	dhcpClientPort = 68
)

// isBridge reports whether n, which may be nil, is a bridge network.
func (n *network) isBridge() bool { return n != nil && n.snap.Bridge }

// addBridgePort records the MAC and the derived addresses of a port. The oldest port keeps those that several were given.
func (n *network) addBridgePort(p *Port) {
	isOlder := func(other *Port) bool { return other == nil || p.added.Before(other.added) }
	if isOlder(n.byMAC[p.cfg.MAC]) && p.cfg.MAC != n.gatewayMAC {
		n.byMAC[p.cfg.MAC] = p
	}
	for _, a := range p.cfg.DerivedAddrs {
		if isOlder(n.from.ports[a]) {
			n.from.ports[a] = p
		}
	}
}

// isOnLink reports whether an address needs no router on the network.
func (n *network) isOnLink(a netip.Addr) bool {
	return n.snap.Contains(a) || a.Is6() && (a.IsLinkLocalUnicast() || n.snap.Contains(ip6.BridgeAddr(a)))
}

// isGateway reports whether an address is that of a subnet's gateway, or its ULA.
func (n *network) isGateway(a netip.Addr) bool {
	return slices.ContainsFunc(n.snap.Subnets, func(s directory.Subnet) bool { return s.Gateway == a || s.Gateway == ip6.BridgeAddr(a) })
}

// isOutside reports whether a unicast address is on none of the node's bridges.
func (s *Switch) isOutside(a netip.Addr) bool {
	return !isGroup(a) && !a.IsUnspecified() && !slices.ContainsFunc(s.table.Load().bridges, func(n *network) bool { return n.isOnLink(a) })
}

// checkedMAC returns the source MAC that the receivers of a port's frame see, and learns it. That is the port's own,
// unless the port may use mac.
func (n *network) checkedMAC(p *Port, mac encap.MAC) encap.MAC {
	if mac == p.cfg.MAC || !p.cfg.Host.Profile().NetAdmin {
		return p.cfg.MAC
	}
	if mac.IsMulticast() || mac == (encap.MAC{}) || mac == n.gatewayMAC || n.byMAC[mac] != nil {
		return p.cfg.MAC
	}
	n.learnedMACs.Learn(mac, p)
	return mac
}

// routeByMAC returns the route to the port with a MAC. ok is false if no other port than from has it.
func (n *network) routeByMAC(mac encap.MAC, from *Port) (r route, ok bool) {
	if p := n.byMAC[mac]; p != nil {
		r = route{port: p, mac: *p.deviceMAC.Load(), byMAC: true}
	} else if p := n.learnedMACs.Port(mac); p != nil && p.sw.entryOf(p) != nil {
		r = route{port: p, mac: mac, byMAC: true}
	}
	if r.port == nil || r.port == from {
		return route{}, false
	}
	return r, true
}

// lookupByMAC finds the route to a destination that no port of a bridge was given.
func (p *packet) lookupByMAC() {
	switch {
	case p.net.isGateway(p.ip.Dst()):
	case p.macs.Dst.IsMulticast(): // such as the broadcast of a subnet that containers have chosen
		p.to, p.known = route{group: true}, true
	default:
		p.to, p.known = p.net.routeByMAC(p.macs.Dst, p.port)
	}
}

// mayUse reports whether a port may send from an address and answer for it, or else why not.
func (n *network) mayUse(p *Port, a netip.Addr) (why lan.Reason, ok bool) {
	if p.has(a) {
		return 0, true
	}
	_, taken := n.fib.Get(a)
	switch host := p.cfg.Host.Profile(); {
	case !n.isBridge():
		return lan.OverlaySource, false
	case taken, n.isGateway(a), isGroup(a), a.Is4In6():
		return lan.TakenSource, false
	case !host.NetAdmin:
		return lan.NeedsNetAdmin, false
	case host.Allowlist && p.sw.isOutside(a): // a neighbour would send its answers there
		return lan.AllowlistRouter, false
	}
	return 0, true
}

// checkSource reports whether a packet has a source that its port may use. If not, it drops the packet.
func (f *forwarder) checkSource(p *packet) bool {
	src := p.ip.Src()
	if p.port.has(src) || p.port.mayBorrow(p.net, src) {
		return true
	}
	why, ok := p.net.mayUse(p.port, src)
	switch {
	case p.net.isBridge() && src.IsUnspecified() && isUDPTo(p.ip, dhcpServerPort):
		return true
	case ok && p.to.port != nil && p.to.port.trustsOverlayFor(src):
		why = lan.TakenSource
	case ok:
		return true
	}
	f.dropUnsupported(p, DropSpoofed, why, src)
	return false
}

// trustsOverlayFor reports whether the port's sandbox would take a packet from src for one of its overlay networks,
// where sources cannot be forged.
func (p *Port) trustsOverlayFor(src netip.Addr) bool { return p.cfg.Host.Profile().OnOverlay(src) }

// checkRouter reports whether both ports may exchange a packet that goes by its MAC. If not, it drops the packet.
func (f *forwarder) checkRouter(p *packet) bool {
	dst, to := p.ip.Dst(), p.to.port
	switch {
	case p.port.cfg.Host.Profile().Allowlist && f.sw.isOutside(dst):
		f.dropUnsupported(p, DropDenied, lan.AllowlistRouter, dst)
	case to != nil && !to.cfg.Host.Profile().NetAdmin && !isUDPTo(p.ip, dhcpClientPort):
		f.dropPacket(p, DropNoRoute)
		to.cfg.Host.Note(lan.NeedsNetAdmin, p.net.snap.Name, dst)
	default:
		return true
	}
	return false
}

func isUDPTo(ip encap.IP, port uint16) bool {
	_, dst, ok := ip.Ports()
	return ok && ip.Protocol == encap.ProtocolUDP && dst == port
}

// bridgeARP passes an ARP packet that the switch cannot answer on to the neighbours.
func (f *forwarder) bridgeARP(e *entry, macs ether.Addrs, a encap.ARP, payload []byte) {
	if why, ok := e.net.mayUse(e.port, a.Sender); !ok && !a.Sender.IsUnspecified() {
		f.drop(e.port, DropSpoofed, 1)
		e.note(why, a.Sender)
		return
	}
	e.net.checkedMAC(e.port, a.SenderMAC) // it may differ from the frame's
	to := e.net.groups.all.ports
	if r, ok := e.net.routeByMAC(macs.Dst, e.port); ok {
		to, macs.Dst = []*Port{r.port}, r.mac
	}
	if !e.net.copyLimits.allow(e.port.cfg.Addrs[0], len(to)*longTurnDatagrams) {
		f.drop(e.port, DropMulticastRate, 1)
		return
	}
	f.copies += len(to)
	e.net.ledgers[f.shard].consumed.add(1, len(payload))
	copy(f.tx.icmp[ether.HeaderLen:], payload[:encap.ARPLen])
	for _, p := range to {
		if p != e.port && p.ethernet && !e.net.faults.Cuts(e.port.cfg.Addrs[0], p.cfg.Addrs[0]) {
			f.sendFrame(p, macs, encap.EtherTypeARP, encap.ARPLen)
		}
	}
}

// bridgesControl reports whether a packet of [linkControl] goes on to the neighbours like any other.
func (e *entry) bridgesControl(ip encap.IP) bool {
	const mldQuery, mldReport, mldDone, mldReport2 = 130, 131, 132, 143
	if !e.net.isBridge() || len(ip.Payload()) == 0 {
		return false
	}
	switch ip.Payload()[0] {
	case encap.ICMPv6NeighborSolicitation:
		ns, err := encap.ParseNS(ip)
		return err == nil && !e.isResolved(ns.Target)
	case encap.ICMPv6NeighborAdvertisement:
		na, err := encap.ParseNA(ip)
		if err != nil {
			return false
		}
		why, ok := e.net.mayUse(e.port, na.Target)
		if !ok {
			e.note(why, na.Target)
		}
		return ok
	case mldQuery, mldReport, mldDone, mldReport2: // all ports get all IPv6 groups
		return false
	}
	return true
}

// isResolved reports whether the switch alone handles a port's ARP requests and neighbour solicitations for an address.
func (e *entry) isResolved(target netip.Addr) bool {
	return !e.net.isBridge() || e.net.mayHave(target) || e.net.isGateway(target)
}
