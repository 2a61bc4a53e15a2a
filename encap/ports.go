package encap

import "encoding/binary"

// Ports returns the source and the destination port of a TCP segment or a UDP datagram.
// ok is false for other packets, and for fragments that are not the first.
func (p IP) Ports() (src, dst uint16, ok bool) {
	b := p.Payload()
	if p.checksumField() == 0 || p.FragmentOffset != 0 || len(b) < p.checksumField()+2 {
		return 0, 0, false
	}
	return binary.BigEndian.Uint16(b), binary.BigEndian.Uint16(b[2:]), true
}

// SetSrcPort changes the source port of a packet with ports. It updates the checksum,
// unless partial is set: a partial checksum is the sum of the pseudo-header only.
func (p IP) SetSrcPort(port uint16, partial bool) { p.setPort(0, port, partial) }

// SetDstPort does the same with the destination port.
func (p IP) SetDstPort(port uint16, partial bool) { p.setPort(2, port, partial) }

func (p IP) setPort(at int, port uint16, partial bool) {
	b := p.Payload()
	was := binary.BigEndian.Uint16(b[at:])
	binary.BigEndian.PutUint16(b[at:], port)
	field := b[p.checksumField():]
	sum := binary.BigEndian.Uint16(field)
	noChecksum := p.Protocol == ProtocolUDP && sum == 0
	if partial || noChecksum { // no checksum (RFC 768)
		return
	}
	binary.BigEndian.PutUint16(field, nonZero(updateChecksum(sum, was, port)))
}

// checksumField returns the offset of the checksum in the transport header, 0 for
// protocols without ports.
func (p IP) checksumField() int {
	switch p.Protocol {
	case ProtocolTCP:
		return TCPChecksumOffset
	case ProtocolUDP:
		return UDPChecksumOffset
	}
	return 0
}
