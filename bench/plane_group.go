package bench

import (
	"fmt"
	"net"
	"net/netip"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/lab"
)

// groupMembers is the number of hosts at b that join the group.
const groupMembers = 8

// group is the destination of multicast datagrams, in the organization-local scope of RFC 2365.
var group = netip.MustParseAddrPort("239.192.0.1:5401")

// memberAddr returns the address of a member. The first is that of b's sink.
func memberAddr(i int) netip.Addr {
	addr := inner[1]
	for range i {
		addr = addr.Next()
	}
	return addr
}

// addMembers creates the hosts of the members, from the one with the index first on.
func (p *plane) addMembers(first int) (hosts []*lab.Host) {
	for i := first; i < groupMembers; i++ {
		hosts = append(hosts, p.lab.Host(fmt.Sprint("member", i)))
	}
	return hosts
}

// routeGroup leads the group into the overlay, on the source's host and those of the members.
func (p *plane) routeGroup() {
	for _, h := range append(p.members, p.ends[0].host) {
		h.Route(netip.PrefixFrom(group.Addr(), 32).String(), "ov0", netip.Addr{})
	}
}

// buildKernelBridge connects the hosts with VXLAN devices that flood to each other. On b a bridge
// leads to the members, which have veth pairs.
func (p *plane) buildKernelBridge() error {
	p.link()
	p.mtu = encap.InnerMTU(p.setup.mtu, p.setup.ipv6)
	under := p.setup.under()
	for i, e := range p.ends {
		e.host.VXLAN(lab.VXLAN{Name: "ov0", VNI: benchVNI, Local: under[i], MTU: p.mtu})
		e.host.FDB("ov0", make(net.HardwareAddr, len(encap.MAC{})), under[1-i])
	}
	address(p.ends[0].host, inner[0])
	b, ports := p.ends[1].host, make([]string, 0, groupMembers+1)
	p.members = p.addMembers(0)
	for i, h := range p.members {
		ports = append(ports, fmt.Sprint("port", i))
		p.lab.Veth(p.mtu, lab.End{Host: b, Name: ports[i]}, lab.End{Host: h, Name: "ov0"})
		address(h, memberAddr(i))
	}
	b.Bridge("br0", append(ports, "ov0")...)
	p.ends[1].host = p.members[0]
	p.reachInside()
	p.routeGroup()
	return nil
}

// buildMulticast is buildOvnd for a network with multicast, and with the members on b's data plane.
func (p *plane) buildMulticast() error {
	b := p.ends[1]
	b.others = p.addMembers(1)
	p.members = append([]*lab.Host{b.host}, b.others...)
	err := p.startSwitches(encap.InnerMTU(p.setup.mtu, p.setup.ipv6), func(side int, spec *switchSpec) {
		spec.Multicast = true
		for i := 1; i < groupMembers; i++ {
			spec.Endpoints = append(spec.Endpoints, switchEndpoint{Addr: memberAddr(i), VTEP: p.setup.under()[1], Local: side == 1})
		}
	})
	if err != nil {
		return err
	}
	p.reachInside()
	p.routeGroup()
	return nil
}
