package clientaddr

import (
	"encoding/binary"
	"fmt"
	"net"
	"net/netip"
	"slices"
)

// A Backend describes the task or guest that gets a connection to a published port, as far as the PROXY header
// depends on it.
type Backend struct {
	ServiceID string
	// SpecVersion is the version of the service's spec from which the task was created. It is 0 for guests, and for the tasks
	// of nodes up to version 0.11. Such backends get a header if and only if their service has the label.
	SpecVersion uint64
	// ExpectsHeader is reported by the task's node. It is valid only if SpecVersion is not 0.
	ExpectsHeader bool
	View          View
}

// ProxyHeader returns the header of the PROXY protocol, version 2, for a client's TCP connection to a server.
func ProxyHeader(client, server netip.AddrPort) []byte {
	const signature, proxyCommand, tcp4, tcp6 = "\r\n\r\n\x00\r\nQUIT\n", 0x21, 0x11, 0x21
	src, dst := client.Addr().As16(), server.Addr().As16()
	family, ends := byte(tcp6), slices.Concat(src[:], dst[:])
	if client.Addr().Unmap().Is4() {
		if !server.Addr().Unmap().Is4() { // an IPv6 client appears under an IPv4 address, and a header has one family
			dst = [16]byte{}
		}
		family, ends = tcp4, slices.Concat(src[12:], dst[12:])
	}
	ends = binary.BigEndian.AppendUint16(binary.BigEndian.AppendUint16(ends, client.Port()), server.Port())
	return slices.Concat([]byte(signature), []byte{proxyCommand, family, 0, byte(len(ends))}, ends)
}

// WriteHeader sends a PROXY header, which may be nil, on a new connection, and returns the connection. If that fails it
// closes the connection: the client's bytes must not take the header's place.
func WriteHeader(c net.Conn, header []byte) (net.Conn, error) {
	if header == nil {
		return c, nil
	}
	if _, err := c.Write(header); err != nil {
		_ = c.Close() // the write's error says more
		return nil, fmt.Errorf("PROXY header: %w", err)
	}
	return c, nil
}
