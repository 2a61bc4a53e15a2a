package stacklink

import (
	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/stack"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/netstack/gvisorhooks"
)

// missingSACK returns the SACK blocks that gVisor has left out of a pure ACK, or nil. It runs with the endpoint's lock held.
//
// gVisor keeps these blocks in all states, but sends them only before its own FIN. A peer that has agreed on SACK
// ignores duplicate ACKs without blocks, so after a half-close it would wait for a timeout at each loss.
func (l *Link) missingSACK(p *stack.PacketBuffer) []header.SACKBlock {
	if l.halfClosed.Load() == 0 || p.TransportProtocolNumber != header.TCPProtocolNumber || p.Data().Size() > 0 || !p.GSOOptions.NeedsCsum {
		return nil
	}
	if encap.TCP(p.TransportHeader().Slice()).Flags() != encap.TCPFlagACK {
		return nil
	}
	ep := outbound(p).endpoint(l.stack)
	if ep == nil {
		return nil
	}
	if state := ep.EndpointState(); state != tcp.StateFinWait1 && state != tcp.StateFinWait2 || !ep.SACKPermitted {
		return nil
	}
	sack := gvisorhooks.SACK(ep)
	if sack == nil {
		return nil
	}
	return sack.Blocks[:sack.NumBlocks]
}

// appendSACK adds as many blocks as fit to the frame of a pure ACK, which is the end of buf from an offset on.
func appendSACK(buf []byte, at int, p *stack.PacketBuffer, blocks []header.SACKBlock) []byte {
	const padding = 2
	var room [header.TCPOptionsMaximumSize]byte
	option := room[:header.TCPHeaderMaximumSize-len(p.TransportHeader().Slice())]
	if len(option) < 2*padding+sackBlockLen {
		return buf
	}
	option[0], option[1] = header.TCPOptionNOP, header.TCPOptionNOP
	buf = append(buf, option[:padding+header.EncodeSACKBlocks(blocks, option[padding:])]...)
	packet, ipLen := buf[at+pkt.MetaLen:], len(p.NetworkHeader().Slice())
	header.TCP(packet[ipLen:]).SetDataOffset(uint8(len(packet) - ipLen))
	setLengths(packet, ipLen)
	meta := pkt.ParseMeta(buf[at:])
	meta.HeaderLen = uint16(len(packet))
	meta.Put(buf[at:])
	return buf
}
