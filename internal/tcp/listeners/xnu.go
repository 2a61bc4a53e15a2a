package listeners

import (
	"encoding/binary"
	"net/netip"
)

// The layout of socket_fdinfo in XNU's sys/proc_info.h. Its parser builds everywhere, so that tests on
// Linux cover it.
const (
	xnuInfoLen    = 792
	xnuProtocol   = 180 // soi_protocol
	xnuKind       = 256 // soi_kind
	xnuRemotePort = 264 // insi_fport, in network byte order
	xnuLocalPort  = 268 // insi_lport
	xnuFamilies   = 288 // insi_vflag
	xnuLocalAddr  = 312 // insi_laddr; IPv4 has the last four bytes
	xnuTCPState   = 344 // tcpsi_state

	xnuKindIP      = 1
	xnuKindTCP     = 2
	xnuFamilyIPv6  = 0x2
	xnuStateListen = 1
	xnuProtocolUDP = 17
)

// parseSocketInfo returns the socket of a socket_fdinfo, if it listens.
func parseSocketInfo(info *[xnuInfoLen]byte) (s Socket, ok bool) {
	field := func(offset int) uint32 { return binary.LittleEndian.Uint32(info[offset:]) }
	switch {
	case field(xnuKind) == xnuKindTCP && field(xnuTCPState) == xnuStateListen:
		s.Protocol = "tcp"
	case field(xnuKind) == xnuKindIP && field(xnuProtocol) == xnuProtocolUDP && field(xnuRemotePort) == 0:
		s.Protocol = "udp"
	default:
		return s, false
	}
	addr := netip.AddrFrom16([16]byte(info[xnuLocalAddr:])).Unmap()
	if info[xnuFamilies]&xnuFamilyIPv6 == 0 {
		addr = netip.AddrFrom4([4]byte(info[xnuLocalAddr+12:]))
	}
	s.Addr = netip.AddrPortFrom(addr, binary.BigEndian.Uint16(info[xnuLocalPort:]))
	return s, s.Addr.Port() != 0
}
