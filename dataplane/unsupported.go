package dataplane

import (
	"net/netip"

	"github.com/ovnd/ovnd/dataplane/lan"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/flowtrack"
)

// This file tells a port's [lan.Host] about the packets that ovnd cannot carry, so that the node can warn.

// dropUnsupported drops such a packet. addr is its offending address.
func (f *forwarder) dropUnsupported(p *packet, drop Drop, why lan.Reason, addr netip.Addr) {
	f.dropPacket(p, drop)
	if !isKernelNoise(p.ip) {
		p.port.cfg.Host.Note(why, p.net.snap.Name, addr)
	}
}

// isKernelNoise reports whether a kernel may send a packet although no program waits for an answer: a group report,
// an error, or a segment of a connection that has lost its interface.
func isKernelNoise(ip encap.IP) bool {
	const echoRequest6, echoReply6 = 128, 129
	switch p := (flowtrack.Parsed{IP: ip}); {
	case p.Protocol == encap.ProtocolTCP:
		return !p.HasPorts() || p.TCP().Flags()&encap.TCPFlagSYN == 0
	case p.Is6() && p.IsICMP():
		return p.Payload()[0] != echoRequest6 && p.Payload()[0] != echoReply6
	default:
		return p.Protocol == lan.ProtocolIGMP || p.IsICMPError()
	}
}

// dropMulticast drops a multicast or broadcast packet that its network does not carry.
func (f *forwarder) dropMulticast(p *packet) {
	why := lan.Multicast
	if p.ip.Is6() {
		why = lan.Multicast6
	}
	// Programs send on all their interfaces, and may need only one.
	if (p.net.star || p.net.snap.Ingress) && p.port.cfg.Host.Profile().Multicast {
		f.dropPacket(p, DropMulticast)
		return
	}
	f.dropUnsupported(p, DropMulticast, why, p.ip.Dst())
}

// dropUnrouted drops a packet whose destination is outside its network.
func (f *forwarder) dropUnrouted(p *packet) {
	if p.net.isBridge() { // the router has ended, or the network is internal
		f.dropPacket(p, DropNoRoute)
		return
	}
	f.dropUnsupported(p, DropNoRoute, lan.OverlayRouter, p.ip.Dst())
}

// noteProtocol records a packet for the gateway or a VIP whose protocol that cannot pass on.
func (p *packet) noteProtocol(why lan.Reason) {
	switch p.ip.Protocol {
	case encap.ProtocolTCP, encap.ProtocolUDP, encap.ProtocolICMP, encap.ProtocolICMPv6:
	default:
		p.port.cfg.Host.Note(why, p.net.snap.Name, p.ip.Dst())
	}
}

// note records a frame that is no ordinary IP packet.
func (e *entry) note(why lan.Reason, addr netip.Addr) {
	if e.net != nil {
		e.port.cfg.Host.Note(why, e.net.snap.Name, addr)
	}
}
