// Package ip6 maps between IPv4 and IPv6 addresses for the gateway bridge: a sandbox's ULA,
// and the IPv4 address inside a NAT64 address.
package ip6

import (
	"net/netip"
)

// bridge has the unique local addresses (RFC 4193) of the gateway bridge. They never leave a node, so all nodes
// have the same prefix. Running sandboxes depend on it.
var bridge = netip.MustParsePrefix("fd6f:766e:6400::/96")

// OnBridge returns the ULA for an IPv4 address on the gateway bridge, or on a network that has no IPv6 and leads to that
// bridge. The last 4 bytes of the result are the IPv4 address.
func OnBridge(a netip.Addr) netip.Addr {
	b, low := bridge.Addr().As16(), a.As16()
	copy(b[12:], low[12:])
	return netip.AddrFrom16(b)
}

// PrefixOnBridge is [OnBridge] for an address with the length of its subnet.
func PrefixOnBridge(p netip.Prefix) netip.Prefix {
	return netip.PrefixFrom(OnBridge(p.Addr()), bridge.Bits()+p.Bits())
}

// BridgeAddr reverses [OnBridge], and returns other addresses unchanged. So a sandbox's IPv4 and IPv6 addresses give the same result.
func BridgeAddr(a netip.Addr) netip.Addr {
	if !IsOnBridge(a) {
		return a
	}
	b := a.As16()
	return netip.AddrFrom4([4]byte(b[12:]))
}

// IsOnBridge reports whether a is a result of [OnBridge].
func IsOnBridge(a netip.Addr) bool { return bridge.Contains(a) }

// LinkLocal returns the link-local address that Linux makes from a device's MAC (modified EUI-64, RFC 4291 appendix A).
func LinkLocal(mac [6]byte) netip.Addr {
	return netip.AddrFrom16([16]byte{0xfe, 0x80, 8: mac[0] ^ 2, mac[1], mac[2], 0xff, 0xfe, mac[3], mac[4], mac[5]})
}
