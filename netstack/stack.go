package netstack

import (
	"net/netip"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/network/ipv4"
	"gvisor.dev/gvisor/pkg/tcpip/network/ipv6"
	"gvisor.dev/gvisor/pkg/tcpip/stack"
	"gvisor.dev/gvisor/pkg/tcpip/transport/icmp"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"
	"gvisor.dev/gvisor/pkg/tcpip/transport/udp"

	"github.com/ovnd/ovnd/netstack/gvisorhooks/stacklog"
	"github.com/ovnd/ovnd/netstack/stacklink"
)

const nic = stacklink.NIC

// newStack returns a stack with IPv4, IPv6, TCP, UDP and ICMP, whose only interface and
// default route is link. A nil clock is the system's. The stack's goroutines end with
// [stack.Stack.Destroy].
func newStack(link stack.LinkEndpoint, clock tcpip.Clock) (*stack.Stack, error) {
	stacklog.Silence()
	s := stack.New(stack.Options{
		Clock:              clock,
		NetworkProtocols:   []stack.NetworkProtocolFactory{ipv4.NewProtocol, ipv6.NewProtocol},
		TransportProtocols: []stack.TransportProtocolFactory{tcp.NewProtocolCUBIC, udp.NewProtocol, icmp.NewProtocol4, icmp.NewProtocol6},
	})
	if err := stacklink.Configure(s, link); err != nil {
		s.Destroy()
		return nil, err
	}
	return s, nil
}

// clientOf returns the source and the destination of a packet that the stack received.
func clientOf(id stack.TransportEndpointID) (from, to netip.AddrPort) {
	port := func(a tcpip.Address, p uint16) netip.AddrPort { return netip.AddrPortFrom(stacklink.FromAddr(a), p) }
	return port(id.RemoteAddress, id.RemotePort), port(id.LocalAddress, id.LocalPort)
}
