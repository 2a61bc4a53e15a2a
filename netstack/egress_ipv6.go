package netstack

import (
	"errors"
	"net/netip"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/packet/ip6"
	"github.com/ovnd/ovnd/internal/tcp/clientaddr"
)

// Each IPv4 address of an egress's subnet has a ULA beside it, see [ip6.OnBridge]. The egress serves these whether
// or not a sandbox uses its own.

// isGateway reports whether a is the gateway's address in either family.
func (e *Egress) isGateway(a netip.Addr) bool {
	return a == e.gateway || ip6.BridgeAddr(a) == e.gateway
}

// isMachine reports whether a leads to the host.
func (e *Egress) isMachine(a netip.Addr) bool {
	if e.inSubnet(a) {
		return e.isGateway(a)
	}
	return e.cfg.IsMachine != nil && e.cfg.IsMachine(a)
}

// inSubnet reports whether a belongs to the sandboxes' subnet in either family.
func (e *Egress) inSubnet(a netip.Addr) bool {
	return e.cfg.Gateway.Contains(a) || e.cfg.Gateway.Contains(ip6.BridgeAddr(a))
}

// gatewayOf returns the gateway's address in the family of a sandbox's address.
func (e *Egress) gatewayOf(sandbox netip.Addr) netip.Addr {
	if sandbox.Is6() && e.gateway.Is4() {
		return ip6.OnBridge(e.gateway)
	}
	return e.gateway
}

// inwardConnections returns the ways to connect a client outside to a sandbox, the best first. The next one is for a
// server that refuses the first. to is the sandbox's ULA only if its server may have IPv6.
func (e *Egress) inwardConnections(client, to netip.AddrPort) []connection {
	client = netip.AddrPortFrom(client.Addr().Unmap(), client.Port())
	to4 := to
	if e.gateway.Is4() {
		to4 = netip.AddrPortFrom(ip6.BridgeAddr(to.Addr()), to.Port())
	}
	fromGateway := func(to netip.AddrPort) connection {
		return connection{netip.AddrPortFrom(e.gatewayOf(to.Addr()), 0), to}
	}
	_, routed := e.Permits(encap.ProtocolTCP, client)
	routed = routed && !e.isMachine(client.Addr())
	// A server may trust the gateway's private address, so no IPv6 client of another machine gets it.
	needsStandIn := client.Addr().Is6() && !client.Addr().IsLoopback() && to4.Addr().Is4()
	switch {
	case clientaddr.IsStandIn(client.Addr()) && to4.Addr().Is4():
		return []connection{{client, to4}}
	case needsStandIn:
		standIn := connection{netip.AddrPortFrom(clientaddr.StandIn(client.Addr()), client.Port()), to4}
		if routed && to != to4 {
			return []connection{{client, to}, standIn}
		}
		return []connection{standIn}
	case routed && client.Addr().Is4() == to4.Addr().Is4():
		return []connection{{client, to4}}
	case to != to4:
		return []connection{fromGateway(to4), fromGateway(to)}
	}
	return []connection{fromGateway(to)}
}

// noSource6 reports whether the machine has no IPv6 address from which fd could reach to. err is the result of
// its connect. A machine that has lost its address may keep its route: the kernel then sends from a link-local
// address, and no answer comes.
func noSource6(fd int, to netip.AddrPort, err error) bool {
	if !to.Addr().Is6() {
		return false
	}
	if errors.Is(err, unix.EADDRNOTAVAIL) { // IPv6 is turned off, or all ports are in use
		return !hasSource6(to)
	}
	local, _ := unix.Getsockname(fd) // it does not fail for an open socket
	from, ok := local.(*unix.SockaddrInet6)
	return ok && netip.AddrFrom16(from.Addr).IsLinkLocalUnicast()
}

// hasSource6 asks the routing table for a source address. It sends nothing.
func hasSource6(to netip.AddrPort) bool {
	fd, err := unix.Socket(unix.AF_INET6, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return true
	}
	defer unix.Close(fd) //nolint:errcheck // nothing was written
	return !errors.Is(rawConnect(fd, to), unix.EADDRNOTAVAIL)
}
