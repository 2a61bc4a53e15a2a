package clientaddr

import (
	"encoding/binary"
	"net/netip"
	"slices"
)

// ProxyHeader returns the header of the PROXY protocol, version 2, for a client's TCP connection to a server.
func ProxyHeader(client, server netip.AddrPort) []byte {
	const signature, proxyCommand, tcp4, tcp6 = "\r\n\r\n\x00\r\nQUIT\n", 0x21, 0x11, 0x21
	src, dst := client.Addr().As16(), server.Addr().As16()
	family, ends := byte(tcp6), slices.Concat(src[:], dst[:])
	if client.Addr().Unmap().Is4() {
		family, ends = tcp4, slices.Concat(src[12:], dst[12:])
	}
	ends = binary.BigEndian.AppendUint16(binary.BigEndian.AppendUint16(ends, client.Port()), server.Port())
	return slices.Concat([]byte(signature), []byte{proxyCommand, family, 0, byte(len(ends))}, ends)
}
