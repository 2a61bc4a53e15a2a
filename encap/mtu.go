package encap

// All sizes are defined here; see the drawing in the package comment.
const (
	// PlainOverhead is the number of bytes in a VXLAN datagram besides the inner
	// packet.
	PlainOverhead = VXLANHeaderLen + EthernetHeaderLen
	// SealedOverhead is the same for a datagram of an encrypted network: a header of 12
	// bytes; then, encrypted, VNI and flags of 4 bytes and the Ethernet header; and a
	// tag of 16 bytes.
	SealedOverhead = 12 + 4 + EthernetHeaderLen + 16

	overhead4 = IPv4HeaderLen + UDPHeaderLen + PlainOverhead
	overhead6 = IPv6HeaderLen + UDPHeaderLen + PlainOverhead

	// encryptedExtra is the difference between the MTUs of a plain and an encrypted
	// network. It is Docker's value, whose documentation shows an MTU of 1424. An
	// encrypted packet needs two bytes less.
	encryptedExtra = 26
)

// Limits of one UDP_SEGMENT send.
const (
	// MaxSegments is the largest number of datagrams. Linux allows 64
	// (UDP_MAX_SEGMENTS). Before commit 158390e45612 it counts headers too, so that 64
	// full ones are refused. From Linux 6.9 on it allows 128, which is not faster.
	MaxSegments = 63
	// MaxSend is the largest size in bytes, for IPv6 as well as IPv4.
	MaxSend = 65535 - IPv6HeaderLen - UDPHeaderLen
)

// SegmentsPerSend returns how many full packets of a network with an MTU fit one send,
// on plain and on encrypted networks. A super-packet of that many segments takes one
// system call. It returns 0 if not even one fits.
func SegmentsPerSend(mtu int) int { return min(MaxSend/(mtu+SealedOverhead), MaxSegments) }

// MTUs in bytes, of inner packets.
const (
	// DefaultMTU is the MTU of a network over an IPv4 underlay of 1500 bytes, as in
	// Docker.
	DefaultMTU = 1500 - overhead4
	// DefaultMTU6 is the same over an IPv6 underlay.
	DefaultMTU6 = 1500 - overhead6
	// DefaultEncryptedMTU is the MTU of an encrypted network over IPv4.
	DefaultEncryptedMTU = DefaultMTU - encryptedExtra
	// DefaultEncryptedMTU6 is the MTU of an encrypted network over IPv6.
	DefaultEncryptedMTU6 = DefaultMTU6 - encryptedExtra

	// MinMTU4 is the smallest MTU for IPv4 (RFC 791 §3.2).
	MinMTU4 = 68
	// MinMTU6 is the smallest MTU for IPv6 (RFC 8200 §5).
	MinMTU6 = 1280
	// MaxMTU is the largest inner packet that one UDP datagram over IPv4 can carry.
	MaxMTU = 65535 - overhead4
)

// Overhead returns how many bytes a network adds to each inner packet: 50 over an
// IPv4 underlay, 70 over IPv6.
func Overhead(v6 bool) int {
	if v6 {
		return overhead6
	}
	return overhead4
}

// UDPOverhead returns the size of the IP and UDP headers of a datagram on the underlay.
func UDPOverhead(v6 bool) int { return Overhead(v6) - PlainOverhead }

// EncryptedOverhead returns how many bytes an encrypted network reserves for each
// inner packet: 76 over an IPv4 underlay, 96 over IPv6.
func EncryptedOverhead(v6 bool) int { return Overhead(v6) + encryptedExtra }

// InnerMTU returns the size of the largest inner packet that a plain network
// carries over an underlay with an MTU, without fragments (RFC 7348 §4.3).
func InnerMTU(underlayMTU int, v6 bool) int { return underlayMTU - Overhead(v6) }

// EncryptedInnerMTU returns the same for an encrypted network.
func EncryptedInnerMTU(underlayMTU int, v6 bool) int { return underlayMTU - EncryptedOverhead(v6) }

// MSS returns the largest TCP payload on a link with an MTU, without options. A SYN
// announces it (RFC 9293 §3.7.1).
func MSS(mtu int, v6 bool) int {
	if v6 {
		return mtu - IPv6HeaderLen - TCPHeaderLen
	}
	return mtu - IPv4HeaderLen - TCPHeaderLen
}
