package dataplane

import (
	"net/netip"

	"github.com/ovnd/ovnd/encap"
)

// solicit asks every learning VTEP of n for the MAC of target, by ARP (RFC 826) or
// neighbour solicitation (RFC 4861 §7.2.2). The request's sender is the endpoint src
// with the MAC mac. Each VTEP gets a copy, since the underlay has no multicast
// (head-end replication).
func (t *transmitter) solicit(n *network, src netip.Addr, mac encap.MAC, target netip.Addr) {
	size := plainPrefix + encap.ARPLen
	if target.Is4() {
		putPlainPrefix(t.frame[:], n, encap.BroadcastMAC, mac, encap.EtherTypeARP)
		encap.PutARPRequest(t.frame[plainPrefix:], mac, src, target)
	} else {
		putPlainPrefix(t.frame[:], n, encap.MulticastMAC(encap.SolicitedNode(target)), mac, encap.EtherTypeIPv6)
		encap.PutNS(t.frame[plainPrefix:], mac, src, target)
		size = plainPrefix + encap.NDLen
	}
	for _, p := range n.learn {
		t.originate(n, p, size)
	}
}

// handleARP handles an ARP packet from a VTEP: it learns the sender's address, and
// answers requests for endpoints of this node. ok is false if the packet is
// dropped.
func (t *transmitter) handleARP(n *network, from networkVTEP, payload []byte) (why Drop, ok bool) {
	a, err := encap.ParseARP(payload)
	if err != nil || a.Op != encap.ARPRequest && a.Op != encap.ARPReply {
		return DropMalformed, false
	}
	// A probe has no sender (RFC 5227 §2.1.1).
	if !a.Sender.IsUnspecified() {
		if why, ok := t.learn(n, from, a.Sender, a.SenderMAC); !ok {
			return why, false
		}
	}
	if r := n.fib.At(a.Target); a.Op == encap.ARPRequest && n.answers(r) && !a.SenderMAC.IsMulticast() {
		putPlainPrefix(t.frame[:], n, a.SenderMAC, r.mac, encap.EtherTypeARP)
		encap.PutARPReply(t.frame[plainPrefix:], a, r.mac)
		t.originate(n, from.peer, plainPrefix+encap.ARPLen)
	}
	return 0, true
}

// handleND does the same for a neighbour solicitation or advertisement.
func (t *transmitter) handleND(n *network, from networkVTEP, ip encap.IP) (why Drop, ok bool) {
	if na, err := encap.ParseNA(ip); err == nil {
		return t.learn(n, from, na.Target, na.MAC)
	}
	ns, err := encap.ParseNS(ip)
	if err != nil {
		return DropMalformed, false
	}
	if !ns.Src.IsUnspecified() && ns.MAC != (encap.MAC{}) {
		if why, ok := t.learn(n, from, ns.Src, ns.MAC); !ok {
			return why, false
		}
	}
	if r := n.fib.At(ns.Target); n.answers(r) {
		dst := encap.PutNA(t.frame[plainPrefix:], ns, r.mac)
		to := ns.MAC
		if dst.IsMulticast() {
			to = encap.MulticastMAC(dst)
		}
		if to != (encap.MAC{}) {
			putPlainPrefix(t.frame[:], n, to, r.mac, encap.EtherTypeIPv6)
			t.originate(n, from.peer, plainPrefix+encap.NDLen)
		}
	}
	return 0, true
}

// answers reports whether this node answers ARP and ND for an address, which must be at
// a port of this node. All nodes have the VIPs, but only one node answers for them.
func (n *network) answers(r route) bool { return r.port != nil && (!r.vip || n.answersVIPs) }

// learn checks the claim that addr has the MAC mac behind a VTEP. If the directory does
// not have the address, learn stores it and sends the packets that waited for it. ok is
// false if the claim is wrong.
func (t *transmitter) learn(n *network, from networkVTEP, addr netip.Addr, mac encap.MAC) (why Drop, ok bool) {
	if why, ok := n.mayComeFrom(addr, nextHop{vtep: from.peer}); !ok {
		return why, false
	}
	if _, known := n.fib.Get(addr); known || mac.IsMulticast() || mac == (encap.MAC{}) {
		return 0, true
	}
	ttl := announcedTTL
	if from.learn {
		ttl = neighbourTTL
	}
	for _, f := range n.neighbours.learn(addr, mac, from.peer, ttl) {
		p := packet{net: n, src: f.mac, frame: f.frame, to: route{via: nextHop{vtep: from.peer}, mac: mac}}
		if p.parse() == nil { // parsed before
			t.addPlain(&p)
		}
	}
	return 0, true
}

// isNeighbourDiscovery reports whether ip is a neighbour solicitation or
// advertisement.
func isNeighbourDiscovery(ip encap.IP) bool {
	if ip.Protocol != encap.ProtocolICMPv6 || len(ip.Payload()) == 0 {
		return false
	}
	kind := ip.Payload()[0]
	return kind == encap.ICMPv6NeighborSolicitation || kind == encap.ICMPv6NeighborAdvertisement
}
