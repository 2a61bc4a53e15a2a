package netstack

import (
	"encoding/binary"
	"net"
	"net/netip"

	"golang.org/x/sys/unix"
)

// maxPacketInfo is the buffer size for the control messages of one datagram, in bytes.
const maxPacketInfo = 64

// enablePacketInfo makes the kernel report to which of the machine's addresses each
// datagram was sent. Answers must come from that address.
func enablePacketInfo(c *net.UDPConn, is6 bool) error {
	raw, err := c.SyscallConn()
	if err != nil {
		return err
	}
	var serr error
	err = raw.Control(func(fd uintptr) {
		if is6 {
			serr = unix.SetsockoptInt(int(fd), unix.IPPROTO_IPV6, unix.IPV6_RECVPKTINFO, 1)
		} else {
			serr = unix.SetsockoptInt(int(fd), unix.IPPROTO_IP, unix.IP_PKTINFO, 1)
		}
	})
	if err != nil {
		return err
	}
	return serr
}

// A localAddr is the address of the machine to which a datagram was sent and, if it is
// link-local, its interface.
type localAddr struct {
	addr     netip.Addr
	ifindex6 uint32
}

// parsePacketInfo returns the address in a datagram's control messages, or the zero
// localAddr.
func parsePacketInfo(oob []byte) localAddr {
	for len(oob) >= unix.CmsgLen(0) {
		header, data, rest, err := unix.ParseOneSocketControlMessage(oob)
		if err != nil {
			break
		}
		switch {
		case header.Level == unix.IPPROTO_IP && header.Type == unix.IP_PKTINFO && len(data) >= unix.SizeofInet4Pktinfo:
			// ipi_ifindex, ipi_spec_dst, ipi_addr (ip(7))
			return localAddr{addr: netip.AddrFrom4([4]byte(data[4:8]))}
		case header.Level == unix.IPPROTO_IPV6 && header.Type == unix.IPV6_PKTINFO && len(data) >= unix.SizeofInet6Pktinfo:
			// ipi6_addr, ipi6_ifindex (RFC 3542 §6.1)
			l := localAddr{addr: netip.AddrFrom16([16]byte(data[:16]))}
			if l.addr.IsLinkLocalUnicast() {
				l.ifindex6 = binary.NativeEndian.Uint32(data[16:])
			}
			return l
		}
		oob = rest
	}
	return localAddr{}
}

// packetInfo returns the control message for sending a datagram from l.
func (l localAddr) packetInfo() []byte {
	switch {
	case !l.addr.IsValid():
		return nil
	case l.addr.Is4():
		return unix.PktInfo4(&unix.Inet4Pktinfo{Spec_dst: l.addr.As4()})
	}
	return unix.PktInfo6(&unix.Inet6Pktinfo{Addr: l.addr.As16(), Ifindex: l.ifindex6})
}
