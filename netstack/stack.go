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

	"github.com/ovnd/ovnd/internal/stacklink"
	"github.com/ovnd/ovnd/internal/stacklink/stacklog"
)

const nic = stacklink.NIC

// SilenceLog turns off gVisor's logger, which is global and would log single packets to standard
// error. They are counted instead. Each stack of this package calls it.
func SilenceLog() { stacklog.Silence() }

// A Link connects a gVisor stack to a port of the switch.
type Link = stacklink.Link

// LinkStats counts the wire packets of a [Link].
type LinkStats = stacklink.LinkStats

// NewLink returns a link with the network's MTU in bytes. send sends frames, each
// consisting of virtio metadata and one IP super-packet, and must not keep them. It is
// called from many goroutines, with locks of gVisor held, and must not call Deliver.
func NewLink(mtu int, send func(frames [][]byte)) *Link { return stacklink.NewLink(mtu, send) }

// newStack returns a stack with IPv4, IPv6, TCP, UDP and ICMP, whose only interface and
// default route is link. A nil clock is the system's. The stack's goroutines end with
// [stack.Stack.Destroy].
func newStack(link stack.LinkEndpoint, clock tcpip.Clock) (*stack.Stack, error) {
	SilenceLog()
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
