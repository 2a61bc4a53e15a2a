package dataplane

import (
	"cmp"
	"encoding/binary"
	"net/netip"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/dataplane/internal/ether"
	"github.com/ovnd/ovnd/dataplane/lan"
	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/tcp/clientaddr"
)

/* Ethernet ports

A port's device is a TUN device, or an Ethernet device: TAP, or a veth pair whose other end is read by a packet socket.
The switch removes the header from a frame, forwards the packet by its IP address, and puts a new header before it. It
answers ARP and neighbour solicitations for the addresses that it knows. On an overlay it forwards neither. So no sandbox
there can change the neighbour cache of another, and a stale entry does no harm. bridge.go has the rest for bridges. */

// unframe returns the super-packet in a frame from a port's device, or nil if there is nothing to forward. The source MAC
// is zero unless the network is a bridge.
func (f *forwarder) unframe(e *entry, frame []byte) (super []byte, macs ether.Addrs) {
	if !e.port.ethernet {
		return frame, macs
	}
	sent := ether.AddrsOf(frame)
	macs.Dst = sent.Dst
	if e.net.isBridge() {
		macs.Src = e.net.checkedMAC(e.port, sent.Src)
	}
	if super = ether.Strip(frame); super == nil {
		f.handleOtherFrame(e, macs, frame)
		return nil, macs
	}
	if ip, ok := linkControl(super[pkt.MetaLen:]); ok && !e.bridgesControl(ip) {
		f.handleLinkControl(e, ip)
		return nil, macs
	}
	return super, macs
}

// handleOtherFrame handles a frame without a valid IP packet.
func (f *forwarder) handleOtherFrame(e *entry, macs ether.Addrs, frame []byte) {
	const vlan, qinq = 0x8100, 0x88a8
	payload := frame[min(len(frame), ether.HeaderLen):]
	e.port.account.ledgers[f.shard].portIn.add(1, len(payload))
	switch ether.Type(frame) {
	case encap.EtherTypeARP:
		f.handleARP(e, macs, payload)
	case 0:
		f.drop(e.port, DropBadFrame, 1)
	case encap.EtherTypeIPv4, encap.EtherTypeIPv6:
		f.drop(e.port, DropMalformed, 1)
	case vlan, qinq:
		f.drop(e.port, DropVLAN, 1)
		e.note(lan.NotIP, netip.Addr{})
	default:
		f.drop(e.port, DropEtherType, 1)
		e.note(lan.NotIP, netip.Addr{})
	}
}

// handleARP answers a port's ARP request for an address that another endpoint may have. Bridges pass other ARP packets on.
func (f *forwarder) handleARP(e *entry, macs ether.Addrs, payload []byte) {
	a, err := encap.ParseARP(payload)
	if err != nil || a.SenderMAC.IsMulticast() {
		f.drop(e.port, DropMalformed, 1)
		return
	}
	e.port.learnDeviceMAC(a.Sender, a.SenderMAC)
	switch asks := a.Op == encap.ARPRequest && a.Sender != a.Target; {
	case asks && e.isResolved(a.Target):
		if mac, ok := f.resolve(e, a.Target, len(payload)); ok {
			encap.PutARPReply(f.tx.icmp[ether.HeaderLen:], a, mac)
			f.sendFrame(e.port, ether.Addrs{Dst: a.SenderMAC, Src: mac}, encap.EtherTypeARP, encap.ARPLen)
		}
	case e.net.isBridge():
		f.bridgeARP(e, macs, a, payload)
	default:
		e.port.account.ledgers[f.shard].consumed.add(1, len(payload))
		if !e.port.has(a.Sender) {
			e.note(lan.OverlaySource, a.Sender)
		}
	}
}

// linkControl returns a packet if it is neighbour discovery, or other ICMPv6 for a group of the link, such as the MLD
// reports that a kernel sends for its addresses.
func linkControl(packet []byte) (ip encap.IP, ok bool) {
	if packet[0]>>4 != 6 {
		return ip, false
	}
	ip, err := encap.ParseIP(packet)
	isICMP := err == nil && ip.Protocol == encap.ProtocolICMPv6 && ip.FragmentOffset == 0
	return ip, isICMP && (isNeighbourDiscovery(ip) || ip.Dst().IsLinkLocalMulticast())
}

// handleLinkControl answers a neighbour solicitation like an ARP request, and consumes all other messages.
func (f *forwarder) handleLinkControl(e *entry, ip encap.IP) {
	l := &e.port.account.ledgers[f.shard]
	l.portIn.add(1, len(ip.Packet))
	ns, err := encap.ParseNS(ip)
	if err != nil {
		l.consumed.add(1, len(ip.Packet))
		return
	}
	e.port.learnDeviceMAC(ns.Src, ns.MAC)
	if mac, ok := f.resolve(e, ns.Target, len(ip.Packet)); ok {
		dst := encap.PutNA(f.tx.icmp[ether.HeaderLen:], ns, mac)
		if owner := e.net.fib.At(ns.Target).port; e.net.isBridge() && (owner == nil || owner.cfg.Host.Profile().NetAdmin) {
			markAsRouter(f.tx.icmp[ether.HeaderLen:][:encap.NDLen])
		}
		f.sendFrame(e.port, ether.Addrs{Dst: cmp.Or(ns.MAC, e.port.destinationMAC(dst)), Src: mac}, encap.EtherTypeIPv6, encap.NDLen)
	}
}

// markAsRouter sets the router flag of a neighbour advertisement. Without it, the receiver would remove the default route
// that the target has advertised (RFC 4861 §7.2.5).
func markAsRouter(ip encap.IPv6) {
	const routerFlag = 0x80
	message := ip.Payload()
	message[4] |= routerFlag
	clear(message[2:4])
	binary.BigEndian.PutUint16(message[2:], encap.Checksum(message, ip.PseudoSum(encap.ProtocolICMPv6, len(message))))
}

// resolve returns the MAC with which to answer a request of size bytes for target, and accounts for the request. As on
// a LAN, the port's own addresses and free ones get no answer.
func (f *forwarder) resolve(e *entry, target netip.Addr, size int) (mac encap.MAC, ok bool) {
	switch {
	case e.port.has(target):
	case e.net == nil:
		f.drop(e.port, DropNoNetwork, 1)
		return mac, false
	case e.port.cfg.Exit.NAT != nil && e.net.isGateway(target):
		mac, ok = e.net.gatewayMAC, true
	case e.port.servesClients() && clientaddr.IsStandIn(target): // a task without a gateway has them on its link
		mac, ok = encap.EndpointMAC(target), true
	case !e.net.mayHave(target):
		f.drop(e.port, DropNoEndpoint, 1)
		return mac, false
	default:
		mac, ok = e.net.macOf(target), true
	}
	e.port.account.ledgers[f.shard].consumed.add(1, size)
	return mac, ok
}

// mayHave reports whether an endpoint of n has an address, or could have it behind the hub or an external VTEP.
func (n *network) mayHave(a netip.Addr) bool {
	if r, known := n.fib.Get(a); known {
		return !r.group
	}
	if _, _, learned := n.neighbours.lookup(a); learned || n.star {
		return true
	}
	return n.snap.Contains(a) && (n.hub != nil || len(n.learn) > 0)
}

// macOf returns the MAC that ports see for an address.
func (n *network) macOf(a netip.Addr) encap.MAC {
	if mac := n.fib.At(a).mac; mac != (encap.MAC{}) {
		return mac
	}
	if n.star && n.hub != nil {
		return n.hub.cfg.MAC
	}
	return encap.EndpointMAC(a)
}

// sendFrame writes a frame to a port. Its payload of size bytes is in f.tx.icmp, after room for the header.
func (f *forwarder) sendFrame(p *Port, macs ether.Addrs, etherType uint16, size int) {
	frame, l := f.tx.icmp[:ether.HeaderLen+size], &p.account.ledgers[f.shard]
	pkt.Meta{}.Put(frame)
	encap.PutEthernet(frame[pkt.MetaLen:], macs.Dst, macs.Src, etherType)
	l.originated.add(1, size)
	if err := p.writers[f.shard].queue.Write(frame); err != nil {
		f.drop(p, writeDrop(err), 1)
		return
	}
	l.portOut.add(1, size)
}

// learnDeviceMAC follows a sandbox that changes the MAC of its device. That affects only the frames to this port.
func (p *Port) learnDeviceMAC(sender netip.Addr, mac encap.MAC) {
	if p.has(sender) && mac != *p.deviceMAC.Load() && mac != (encap.MAC{}) && !mac.IsMulticast() {
		p.deviceMAC.Store(new(mac))
	}
}

// destinationMAC returns the MAC for a packet to the port's device.
func (p *Port) destinationMAC(dst netip.Addr) encap.MAC {
	switch {
	case dst.IsMulticast():
		return encap.MulticastMAC(dst)
	case dst.Is4() && dst != p.cfg.Alias && !p.has(dst) && p.isBroadcast(dst):
		return encap.BroadcastMAC
	}
	return *p.deviceMAC.Load()
}

// isBroadcast reports whether an address that is not the port's is a broadcast address, and not one that it routes.
func (p *Port) isBroadcast(dst netip.Addr) bool {
	e := p.sw.entryOf(p)
	return e == nil || !e.net.isBridge() || e.net.isGroup(encap.MAC{}, dst)
}

// A sender is the source of a port's last packet. It saves looking the MAC up for each packet.
type sender struct {
	addr netip.Addr
	mac  encap.MAC
}

// sourceMAC returns the MAC for a packet from src.
func (w *portWriter) sourceMAC(src netip.Addr) encap.MAC {
	if src != w.lastSender.addr {
		w.lastSender = sender{src, encap.EndpointMAC(src)}
		if e := w.sw.entryOf(w.Port); e != nil && e.net != nil {
			w.lastSender.mac = e.net.macOf(src)
		}
	}
	return w.lastSender.mac
}

// appendFrame appends the pieces of a frame to iov: h, which it fills, and the packet of a super-packet. The first of
// its pieces has the metadata and the IP header. They do not change, because several ports may get them.
func (d device) appendFrame(iov []unix.Iovec, h *ether.Header, pieces ...unix.Iovec) []unix.Iovec {
	super := unsafeBytes(&pieces[0])
	packet := super[pkt.MetaLen:]
	ip := encap.IP{Packet: packet}
	dst, src := d.macs.Dst, d.macs.Src
	if dst == (encap.MAC{}) {
		dst = d.destinationMAC(ip.Dst())
	}
	if src == (encap.MAC{}) {
		src = d.sourceMAC(ip.Src())
	}
	h.Put(super, dst, src)
	return append(append(iov, pkt.Piece(h[:]), pkt.Piece(packet)), pieces[1:]...)
}

// writeWhole writes one super-packet in one piece.
func (d device) writeWhole(super []byte) error {
	if !d.ethernet {
		return d.queue.Write(super)
	}
	return d.queue.Writev(d.appendFrame(d.framed[:0], &d.header, pkt.Piece(super)))
}
