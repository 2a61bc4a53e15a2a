package netstack

import (
	"net/netip"

	"gvisor.dev/gvisor/pkg/buffer"
	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/stack"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/stacklink"
)

// maxDatagram is the largest UDP payload, in bytes.
const maxDatagram = 65535 - header.UDPMinimumSize

// clientOf returns the source and the destination of a packet that the stack received.
func clientOf(id stack.TransportEndpointID) (from, to netip.AddrPort) {
	port := func(a tcpip.Address, p uint16) netip.AddrPort { return netip.AddrPortFrom(stacklink.FromAddr(a), p) }
	return port(id.RemoteAddress, id.RemotePort), port(id.LocalAddress, id.LocalPort)
}

// payloadUDP returns the payload of a datagram, and false if its length is wrong. It aliases
// the packet.
func payloadUDP(p *stack.PacketBuffer) ([]byte, bool) {
	size := int(header.UDP(p.TransportHeader().Slice()).Length()) - header.UDPMinimumSize
	if size < 0 || size > p.Data().Size() {
		return nil, false
	}
	if size == 0 {
		return nil, true
	}
	return p.Data().PullUp(size)
}

// writeUDP sends a datagram along a route.
func writeUDP(r *stack.Route, from, to uint16, payload []byte) {
	p := stack.NewPacketBuffer(stack.PacketBufferOptions{
		ReserveHeaderBytes: int(r.MaxHeaderLength()) + header.UDPMinimumSize,
		Payload:            buffer.MakeWithData(payload),
	})
	defer p.DecRef()
	p.TransportProtocolNumber = header.UDPProtocolNumber
	h := p.TransportHeader().Push(header.UDPMinimumSize)
	length := uint16(len(h) + len(payload))
	header.UDP(h).Encode(&header.UDPFields{SrcPort: from, DstPort: to, Length: length})
	pseudo := encap.Sum(r.PseudoHeaderChecksum(header.UDPProtocolNumber, length))
	encap.UDP(h).SetChecksum(pseudo.Add(encap.SumBytes(h)).Add(encap.SumBytes(payload)).Checksum())
	writePacket(r, p)
}

// writePacket sends p along a route, fragmented if necessary.
func writePacket(r *stack.Route, p *stack.PacketBuffer) {
	// The stack counts errors. Losing a datagram is allowed.
	_ = r.WritePacket(stack.NetworkHeaderParams{Protocol: p.TransportProtocolNumber, TTL: r.DefaultTTL()}, p)
}
