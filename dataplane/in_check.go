package dataplane

import (
	"errors"
	"net/netip"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/dataplane/lan"
	"github.com/ovnd/ovnd/encap"
)

/* Inbound path, second part: what is checked of the first datagram of a run, in this
order: header, network, sender, Ethernet header, inner source, inner destination. */

// checkPlain checks a VXLAN datagram. ip is set if it carries an IP packet; the verdict
// then applies to other packets with the same headers.
func (w *inbound) checkPlain(t *table, b []byte) (v verdict, ip encap.IP) {
	vni, frame, err := parsePlain(b)
	if err != nil && !errors.Is(err, encap.ErrReserved) {
		return verdict{why: DropBadVXLAN}, ip
	}
	if sealed, ok := unwrapProbe(frame); ok && w.sw.watcher != nil {
		return w.openProbe(t, sealed), ip
	}
	v.net = t.byVNI[vni]
	if v.net == nil {
		v.net = t.sealed[vni]
		if v.net != nil {
			v.why = DropClearText
			return v, ip
		}
		w.sw.strangers.note(w.run.from, vni)
		return verdict{why: DropUnknownVNI}, ip
	}
	from, ok := v.net.vteps[w.run.from]
	if !ok && v.net.from.sealedTo[w.run.from] != nil {
		v.why = DropClearText
		return v, ip
	}
	if !ok {
		v.why = DropUnknownVTEP
		w.sw.strangers.note(w.run.from, vni)
		if err == nil {
			v.held = w.holdStranger(v.net, nil, frame)
		}
		return v, ip
	}
	v.traffic = from.peer.traffic
	if from.static {
		from.watch.hear()
	}
	if err != nil && v.net.snap.Reserved == encap.ReservedDrop {
		v.why = DropReserved
		return v, ip
	}
	dst, src, etherType, payload, err := encap.ParseEthernet(frame)
	switch {
	case errors.Is(err, encap.ErrVLAN):
		v.why = DropVLAN
	case err != nil || src.IsMulticast():
		v.why = DropBadFrame
	case etherType == encap.EtherTypeARP:
		v.why, v.consumed = w.tx.handleARP(v.net, from, dst, payload)
	case etherType == encap.EtherTypeIPv4 || etherType == encap.EtherTypeIPv6:
		if ip, err = encap.ParseIP(payload); err != nil || ip.EtherType() != etherType {
			v.why = DropMalformed
			return v, encap.IP{}
		}
		w.checkPlainIP(&v, from, dst, src, ip)
	default:
		v.why = DropEtherType
	}
	return v, ip
}

func (w *inbound) checkPlainIP(v *verdict, from networkVTEP, dstMAC, srcMAC encap.MAC, ip encap.IP) {
	if isNeighbourDiscovery(ip) {
		v.why, v.consumed = w.tx.handleND(v.net, from, dstMAC, ip)
		return
	}
	if v.net.refusesGroup(dstMAC, ip) {
		v.why = DropMulticast
		return
	}
	if why, ok := w.tx.learn(v.net, from, ip.Src(), srcMAC); !ok {
		v.why = why
		return
	}
	v.docker = from.docker
	v.findPort(dstMAC, srcMAC, ip, from.static)
}

// checkSealed checks the decrypted content of a datagram. ip is set as by checkPlain.
func (w *inbound) checkSealed(t *table, session *crypto.Session, b []byte) (v verdict, ip encap.IP, partial bool) {
	vni, frame, partial, ok := parseSealed(b)
	if !ok {
		return verdict{why: DropBadSealed}, ip, false
	}
	if vni == 0 && w.sw.traversal != nil {
		w.pathMessage(t, session, b[shimLen:])
		return verdict{consumed: true}, ip, false
	}
	v.net = t.sealed[vni]
	if v.net == nil {
		v.net = t.byVNI[vni] // sealed because of NAT or a detour
	}
	if v.net == nil {
		return verdict{why: DropUnknownVNI}, ip, false
	}
	from := v.net.sealedPeers[session.Peer()]
	if from == nil {
		v.why, v.held = DropForeignNode, w.holdStranger(v.net, session.Peer(), frame)
		return v, ip, false
	}
	v.traffic = from.traffic
	dst, src, etherType, payload, err := encap.ParseEthernet(frame)
	switch {
	case errors.Is(err, encap.ErrVLAN):
		v.why = DropVLAN
	case err != nil || src.IsMulticast():
		v.why = DropBadFrame
	case etherType == encap.EtherTypeIPv4 || etherType == encap.EtherTypeIPv6:
		if ip, err = encap.ParseIP(payload); err != nil || ip.EtherType() != etherType || len(b) != innerAt+len(ip.Packet) {
			v.why = DropMalformed
			return v, encap.IP{}, false
		}
		v, ip = w.checkSealedIP(v, from, dst, src, ip)
	default:
		v.why = DropEtherType // ARP included: the directory knows every address
	}
	return v, ip, partial
}

// checkSealedIP continues with an IP packet. It returns no packet if the verdict is for
// this one only.
func (w *inbound) checkSealedIP(v verdict, from *sealedPeer, dstMAC, srcMAC encap.MAC, ip encap.IP) (verdict, encap.IP) {
	src := ip.Src()
	_, claimed := v.net.fib.Get(src)
	why, ok := v.net.mayComeFrom(src, nextHop{node: from})
	switch {
	case v.net.refusesGroup(dstMAC, ip):
		v.why = DropMulticast
	case !ok:
		v.why = why
	case !claimed:
		v.why, v.held = w.holdUnclaimed(v.net, origin{node: from.crypto}, dstMAC, srcMAC, ip)
		return v, encap.IP{}
	default:
		v.findPort(dstMAC, srcMAC, ip, false)
	}
	return v, ip
}

// isGroup reports whether a frame is for more than one endpoint.
func (n *network) isGroup(mac encap.MAC, dst netip.Addr) bool {
	return mac.IsMulticast() || n.fib.At(dst).group || isGroup(dst)
}

// refusesGroup reports whether a frame is for more than one endpoint, and the network does not carry it.
func (n *network) refusesGroup(mac encap.MAC, ip encap.IP) bool {
	return n.isGroup(mac, ip.Dst()) && !n.floods(ip)
}

// mayComeFrom reports whether a packet with the inner source src may come from a peer.
// If not, why says that the directory has the address elsewhere or that it is outside
// the network. An address that the directory does not have yet is accepted, because
// gossip may be slower than a new endpoint's first packet.
func (n *network) mayComeFrom(src netip.Addr, from nextHop) (why Drop, ok bool) {
	if r, known := n.fib.Get(src); known {
		if r.via.vtep != nil && from.node != nil { // sealed on a detour
			return DropStolenSource, n.from.withPath[r.via.vtep.addr.AddrPort().Addr()] == from.node
		}
		return DropStolenSource, r.via == from && from != nextHop{}
	}
	return DropForeignSource, n.snap.Contains(src)
}

// findPort completes the verdict for a packet whose source was accepted. The packet is
// delivered if its destination is a group, or at a port of this node. static is set if the
// sender is outside the cluster; only such VTEPs may send to VIPs.
func (v *verdict) findPort(dstMAC, srcMAC encap.MAC, ip encap.IP, static bool) {
	dst := ip.Dst()
	r, known := v.net.fib.Get(dst)
	switch {
	case v.net.floods(ip):
		v.consumed = ip.Protocol == lan.ProtocolIGMP // a VTEP outside the cluster gets all groups anyway
		v.group = !v.consumed
	case r.vip && !static:
		v.why = DropForeignVIP
	case r.port != nil && srcMAC == r.mac:
		v.why = DropStolenSource // a loop; a kernel VXLAN device drops it too
	case r.port != nil && dstMAC == r.mac:
		v.port = r.port
	case r.port != nil:
		v.why = DropWrongMAC
	case known && r.via == nextHop{} || !known && v.net.snap.Contains(dst):
		v.why = DropNoEndpoint
	case known:
		v.why = DropSplitHorizon
	default:
		v.why = DropNoRoute
	}
}
