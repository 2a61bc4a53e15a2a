package stacklink

import (
	"bytes"
	"encoding/binary"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/stack"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
)

const (
	// templateTCPLen is the length of a TCP header with timestamps, and tsValOffset the place of TSval.
	templateTCPLen = encap.TCPHeaderLen + 12
	tsValOffset    = encap.TCPHeaderLen + 4
)

// timestampsFirst is how gVisor begins the options of a connection with timestamps.
var timestampsFirst = []byte{header.TCPOptionNOP, header.TCPOptionNOP, header.TCPOptionTS, header.TCPOptionTSLength}

// A template has the headers of the stack's latest segment, without SACK blocks. So the sender's
// segments have the current ACK and window.
type template struct {
	ip      [header.IPv6MinimumSize]byte
	ipLen   int
	tcp     [templateTCPLen]byte
	takenAt time.Duration
	mss     int  // bytes of data in a wire packet; 0 before the first segment
	unsent  bool // the peer has not been sent this ACK or window
}

// update copies the headers of p. It returns false if they are not as expected.
func (t *template) update(p *stack.PacketBuffer, now time.Duration) bool {
	ip, segment := p.NetworkHeader().Slice(), encap.TCP(p.TransportHeader().Slice())
	if len(ip) > len(t.ip) || !bytes.HasPrefix(segment.Options(), timestampsFirst) {
		return false
	}
	if last := encap.TCP(t.tcp[:]); last.Ack() != segment.Ack() || last.Window() != segment.Window() {
		t.unsent = true
	}
	t.ipLen, t.takenAt = copy(t.ip[:], ip), now
	copy(t.tcp[:], segment)
	header.TCP(t.tcp[:]).SetDataOffset(templateTCPLen)
	if mss := int(p.GSOOptions.MSS); mss > 0 {
		t.setMSS(mss)
	}
	return t.mss > 0 || p.Data().Size() == 0
}

// setMSS takes gVisor's segment size, which leaves room for all options.
func (t *template) setMSS(mss int) { t.mss = mss + header.TCPHeaderMaximumSize - templateTCPLen }

// packetsPerFrame returns how many wire packets fit into a super-packet.
func (t *template) packetsPerFrame(mtu int) int {
	return max(min(encap.SegmentsPerSend(mtu), (pkt.MaxIP-t.ipLen-templateTCPLen)/t.mss), 1)
}

// appendTo appends room for the metadata, and the headers.
func (t *template) appendTo(frame []byte) []byte {
	var meta [pkt.MetaLen]byte
	frame = append(frame, meta[:]...)
	frame = append(frame, t.ip[:t.ipLen]...)
	return append(frame, t.tcp[:]...)
}

// finish completes a frame of appendTo and its data. It returns the number of wire packets.
func (t *template) finish(frame []byte, seq uint32, flags uint16, now time.Duration) (packets int) {
	packet := frame[pkt.MetaLen:]
	segment := encap.TCP(packet[t.ipLen:])
	gso := pkt.GSOTCPv4
	if header.IPVersion(packet) == header.IPv6Version {
		gso = pkt.GSOTCPv6
	}
	setLengths(packet, t.ipLen)
	segment.SetSeq(seq)
	segment.SetFlags(flags)
	binary.BigEndian.PutUint32(segment[tsValOffset:], t.timestamp(now))
	meta := pkt.Meta{
		Flags: pkt.NeedsChecksum, HeaderLen: uint16(t.ipLen + templateTCPLen),
		CsumStart: uint16(t.ipLen), CsumOffset: encap.TCPChecksumOffset,
	}
	packets = max((len(segment.Payload())+t.mss-1)/t.mss, 1)
	if packets > 1 {
		meta.GSO, meta.GSOSize = gso, uint16(t.mss)
	}
	meta.Put(frame)
	return packets
}

// setLengths sets the fields that depend on the length of an IP packet with a TCP segment, whose checksum stays partial.
func setLengths(packet []byte, ipLen int) {
	segment := encap.TCP(packet[ipLen:])
	if header.IPVersion(packet) == header.IPv6Version {
		header.IPv6(packet).SetPayloadLength(uint16(len(segment)))
	} else {
		ip := header.IPv4(packet)
		ip.SetTotalLength(uint16(len(packet)))
		ip.SetChecksum(0)
		ip.SetChecksum(^ip.CalculateChecksum())
	}
	ip := encap.IP{Packet: packet, Protocol: encap.ProtocolTCP, Transport: ipLen}
	segment.SetChecksum(uint16(ip.PseudoSum(len(segment))))
}

// timestamp returns the stack's timestamp at a time.
func (t *template) timestamp(now time.Duration) uint32 {
	return binary.BigEndian.Uint32(t.tcp[tsValOffset:]) + uint32((now - t.takenAt).Milliseconds())
}

func addToTimestamp(field []byte, ticks int32) {
	binary.BigEndian.PutUint32(field, binary.BigEndian.Uint32(field)+uint32(ticks))
}
