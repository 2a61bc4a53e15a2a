package localsock

import "net/netip"

// Family returns "tcp4" or "udp4" for an IPv4 address. For any other address it returns network unchanged. Without the
// "4", Go would listen on all IPv6 addresses too when the address is 0.0.0.0.
func Family(network, addr string) string {
	if at, err := netip.ParseAddrPort(addr); err == nil && at.Addr().Is4() {
		return network + "4"
	}
	return network
}
