package link

import (
	"net"
	"net/netip"

	"gvisor.dev/gvisor/pkg/tcpip"

	"github.com/ovnd/ovnd/internal/tcp/serving"
	"github.com/ovnd/ovnd/netstack/stacklink"
)

// mapped is the prefix of IPv4 addresses in the packets.
var mapped = netip.MustParsePrefix("64:ff9b:1::/96")

// toInner returns the address in packets of the node with an address in gossip.
func toInner(a netip.Addr) netip.Addr {
	a = a.Unmap()
	if !a.Is4() {
		return a
	}
	inner, v4 := mapped.Addr().As16(), a.As4()
	copy(inner[12:], v4[:])
	return netip.AddrFrom16(inner)
}

// fromInner is the inverse of [toInner].
func fromInner(a netip.Addr) netip.Addr {
	if !mapped.Contains(a) {
		return a
	}
	b := a.As16()
	return netip.AddrFrom4([4]byte(b[12:]))
}

func toFull(a netip.AddrPort) tcpip.FullAddress {
	return stacklink.ToFull(netip.AddrPortFrom(toInner(a.Addr()), a.Port()))
}

// addrPort returns the address in gossip and the port of an address that gVisor has
// reported.
func addrPort(a net.Addr) netip.AddrPort {
	ap := serving.AddrPort(a)
	return netip.AddrPortFrom(fromInner(ap.Addr()), ap.Port())
}
