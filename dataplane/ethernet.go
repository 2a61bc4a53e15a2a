package dataplane

import (
	"net/netip"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/dataplane/internal/ether"
	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
)

/* Ethernet ports

A port's device is a TUN device, or an Ethernet device: TAP, or a veth pair whose other end is read by a packet socket.
Ethernet ends at the port. The switch removes the header from a frame, forwards the packet by its IP address, and puts a
new header before it. It answers ARP and neighbour solicitations itself, and forwards neither. So no sandbox can change
the neighbour cache of another, and a stale entry there does no harm. */

// unframe returns the super-packet in a frame from a port's device, or nil if there is nothing to forward.
func (f *forwarder) unframe(e *entry, frame []byte) []byte {
	if !e.port.ethernet {
		return frame
	}
	super := ether.Strip(frame)
	if super == nil {
		f.handleOtherFrame(e, frame)
		return nil
	}
	if ip, ok := linkControl(super[pkt.MetaLen:]); ok {
		f.handleLinkControl(e, ip)
		return nil
	}
	return super
}

// handleOtherFrame handles a frame without a valid IP packet.
func (f *forwarder) handleOtherFrame(e *entry, frame []byte) {
	const vlan, qinq = 0x8100, 0x88a8
	payload := frame[min(len(frame), ether.HeaderLen):]
	e.port.account.ledgers[f.shard].portIn.add(1, len(payload))
	switch ether.Type(frame) {
	case encap.EtherTypeARP:
		f.answerARP(e, payload)
	case 0:
		f.drop(e.port, DropBadFrame, 1)
	case encap.EtherTypeIPv4, encap.EtherTypeIPv6:
		f.drop(e.port, DropMalformed, 1)
	case vlan, qinq:
		f.drop(e.port, DropVLAN, 1)
	default:
		f.drop(e.port, DropEtherType, 1)
	}
}

// answerARP answers a port's ARP request for an address that another endpoint may have.
func (f *forwarder) answerARP(e *entry, payload []byte) {
	a, err := encap.ParseARP(payload)
	if err != nil || a.SenderMAC.IsMulticast() {
		f.drop(e.port, DropMalformed, 1)
		return
	}
	e.port.learnDeviceMAC(a.Sender, a.SenderMAC)
	if a.Op != encap.ARPRequest || a.Sender == a.Target { // an announcement
		e.port.account.ledgers[f.shard].consumed.add(1, len(payload))
		return
	}
	if mac, ok := f.resolve(e, a.Target, len(payload)); ok {
		encap.PutARPReply(f.tx.icmp[ether.HeaderLen:], a, mac)
		f.sendAnswer(e.port, a.SenderMAC, mac, encap.EtherTypeARP, encap.ARPLen)
	}
}

// linkControl returns a packet if it is neighbour discovery, or other ICMPv6 for a group of the link, such as the MLD
// reports that a kernel sends for its addresses.
func linkControl(packet []byte) (ip encap.IP, ok bool) {
	if packet[0]>>4 != 6 {
		return ip, false
	}
	ip, err := encap.ParseIP(packet)
	return ip, err == nil && ip.Protocol == encap.ProtocolICMPv6 && (isNeighbourDiscovery(ip) || ip.Dst().IsLinkLocalMulticast())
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
		f.sendAnswer(e.port, e.port.destinationMAC(dst), mac, encap.EtherTypeIPv6, encap.NDLen)
	}
}

// resolve returns the MAC with which to answer a request of size bytes for target, and accounts for the request. As on
// a LAN, the port's own addresses and free ones get no answer.
func (f *forwarder) resolve(e *entry, target netip.Addr, size int) (mac encap.MAC, ok bool) {
	switch {
	case e.port.has(target):
	case e.net == nil:
		f.drop(e.port, DropNoNetwork, 1)
		return mac, false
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

// sendAnswer writes a frame to a port. Its payload of size bytes is in f.tx.icmp, after room for the header.
func (f *forwarder) sendAnswer(p *Port, dst, src encap.MAC, etherType uint16, size int) {
	frame, l := f.tx.icmp[:ether.HeaderLen+size], &p.account.ledgers[f.shard]
	pkt.Meta{}.Put(frame)
	encap.PutEthernet(frame[pkt.MetaLen:], dst, src, etherType)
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
	case dst.Is4() && dst != p.cfg.Alias && !p.has(dst):
		return encap.BroadcastMAC
	}
	return *p.deviceMAC.Load()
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
func (w *portWriter) appendFrame(iov []unix.Iovec, h *ether.Header, pieces ...unix.Iovec) []unix.Iovec {
	super := unsafeBytes(&pieces[0])
	packet := super[pkt.MetaLen:]
	ip := encap.IP{Packet: packet}
	h.Put(super, w.destinationMAC(ip.Dst()), w.sourceMAC(ip.Src()))
	return append(append(iov, pkt.Piece(h[:]), pkt.Piece(packet)), pieces[1:]...)
}

// writeDevice writes one super-packet in one piece to the port's device.
func (w *portWriter) writeDevice(super []byte) error {
	if !w.ethernet {
		return w.queue.Write(super)
	}
	return w.queue.Writev(w.appendFrame(w.framed[:0], &w.header, pkt.Piece(super)))
}
