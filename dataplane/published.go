package dataplane

import (
	"net/netip"
	"slices"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// Docker translates published ports on the task's node: a packet for port 8080 of a
// service goes to port 8080 of the task's address on the ingress network, where the
// node redirects it to the port that the task listens on. Docker's nodes expect
// answers from port 8080. ovnd's nodes send to the task's port directly. So packets
// exchanged with Docker's nodes on the ingress network get the other port here,
// without any state.

// toTarget changes the destination port of a Docker node's packet from the
// published port to the task's.
func (n *network) toTarget(ip encap.IP) {
	_, port, ok := ip.Ports()
	if !ok {
		return
	}
	published := func(p directory.Port) bool { return p.Published == port }
	if p, ok := n.publishedPort(ip, ip.Dst(), published); ok {
		ip.SetDstPort(p.Target, pkt.PartialChecksum(ip) >= 0)
	}
}

// fromPublished changes the source port of a task's answer to the published port,
// if it goes to a Docker node. frame is the super-packet with its metadata.
func (n *network) fromPublished(to *plainPeer, ip encap.IP, frame []byte) {
	port, _, ok := ip.Ports()
	if !ok || !n.vteps[to.addr.AddrPort().Addr()].docker {
		return
	}
	target := func(p directory.Port) bool { return p.Target == port }
	if p, ok := n.publishedPort(ip, ip.Src(), target); ok {
		m := pkt.ParseMeta(frame)
		ip.SetSrcPort(p.Published, m.Flags&pkt.NeedsChecksum != 0 && int(m.CsumStart) == ip.Transport)
	}
}

// undoPublished gives a packet that could not be sent its source port back. The task's kernel ignores an ICMP error
// that quotes another port than its socket's.
func (n *network) undoPublished(to netip.Addr, ip encap.IP) {
	port, _, ok := ip.Ports()
	if !ok || !n.snap.Ingress || !n.vteps[to].docker {
		return
	}
	published := func(p directory.Port) bool { return p.Published == port }
	if p, ok := n.publishedPort(ip, ip.Src(), published); ok {
		ip.SetSrcPort(p.Target, false)
	}
}

// publishedPort returns the matching published port of the task at addr. If several
// lead to one port of the task only the first counts: an answer does not tell which
// one was used.
func (n *network) publishedPort(ip encap.IP, addr netip.Addr, match func(directory.Port) bool) (p directory.Port, ok bool) {
	protocol := directory.TCP
	if ip.Protocol == encap.ProtocolUDP {
		protocol = directory.UDP
	}
	ep, ok := n.snap.Endpoints.Get(addr)
	if !ok {
		return p, false
	}
	i := slices.IndexFunc(ep.Ports, func(p directory.Port) bool { return p.Protocol == protocol && match(p) })
	if i < 0 {
		return p, false
	}
	p = ep.Ports[i]
	first := slices.IndexFunc(ep.Ports, func(o directory.Port) bool { return o.Protocol == protocol && o.Target == p.Target })
	return p, first == i
}
