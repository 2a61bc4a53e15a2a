package stacklink

import (
	"encoding/binary"
	"fmt"

	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/header/parse"
	"gvisor.dev/gvisor/pkg/tcpip/stack"

	"github.com/ovnd/ovnd/encap"
)

// AcceptAll makes s accept packets to any address, and send from any address. l is its link. Call it after
// [Configure], before the first packet.
func AcceptAll(s *stack.Stack, l *Link) error {
	if err := s.SetPromiscuousMode(NIC, true); err != nil {
		return ToError(err)
	}
	if err := s.SetSpoofing(NIC, true); err != nil {
		return ToError(err)
	}
	d := *l.dispatcher.Load()
	var ok bool
	if d.transport, ok = d.NetworkDispatcher.(stack.TransportDispatcher); !ok {
		return fmt.Errorf("gVisor's %T does not dispatch to transport protocols", d.NetworkDispatcher)
	}
	l.dispatcher.Store(&d)
	return nil
}

// isPlainSegment6 reports whether IPv6 has nothing to decide about a packet in a stack that accepts all addresses:
// it is TCP without extension headers, and no address is multicast or in ::/64, as loopback and mapped ones are.
func isPlainSegment6(ip encap.IP) bool {
	const srcAt, dstAt, multicast = 8, 24, 0xff
	if !ip.Is6() || ip.Protocol != encap.ProtocolTCP || ip.Transport != encap.IPv6HeaderLen {
		return false
	}
	ordinary := func(addr []byte) bool { return addr[0] != multicast && binary.BigEndian.Uint64(addr) != 0 }
	return ordinary(ip.Packet[srcAt:]) && ordinary(ip.Packet[dstAt:])
}

// deliverSegment6 passes a plain segment to TCP. gVisor's IPv6 would clone the packet three times in its search
// for extension headers, which costs a tenth of the throughput.
func (d *attached) deliverSegment6(p *stack.PacketBuffer) {
	p.NICID, p.NetworkProtocolNumber = NIC, header.IPv6ProtocolNumber
	p.RXChecksumValidated = true // by Deliver
	p.NetworkHeader().Consume(header.IPv6MinimumSize)
	parse.TCP(p) // the dispatcher counts a segment without a header
	d.transport.DeliverTransportPacket(header.TCPProtocolNumber, p)
}
