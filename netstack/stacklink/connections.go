package stacklink

import (
	"net/netip"

	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/stack"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/firewall"
)

// Connections returns the TCP connections of a stack. serves reports whether it accepts connections at a port.
func Connections(s *stack.Stack, serves func(port uint16) bool) (flows []firewall.Flow) {
	for _, ep := range s.RegisteredEndpoints() {
		t, ok := ep.(*tcp.Endpoint)
		if !ok || t.EndpointState() == tcp.StateListen || t.EndpointState() == tcp.StateTimeWait {
			continue
		}
		c := connectionOf(t)
		flows = append(flows, firewall.Flow{Protocol: encap.ProtocolTCP, Inbound: serves(c.local.Port()), Local: c.local, Remote: c.remote})
	}
	return flows
}

// A connection is identified by its addresses as the stack sees them.
type connection struct{ local, remote netip.AddrPort }

// connectionOf takes the endpoint's lock.
func connectionOf(ep *tcp.Endpoint) connection {
	id := ep.Info().(*stack.TransportEndpointInfo).ID
	return connection{netip.AddrPortFrom(FromAddr(id.LocalAddress), id.LocalPort), netip.AddrPortFrom(FromAddr(id.RemoteAddress), id.RemotePort)}
}

// outbound returns the connection of a TCP segment from the stack.
func outbound(p *stack.PacketBuffer) connection {
	var src, dst netip.Addr
	if ip := p.NetworkHeader().Slice(); p.NetworkProtocolNumber == header.IPv4ProtocolNumber {
		src, dst = encap.IPv4(ip).Src(), encap.IPv4(ip).Dst()
	} else {
		src, dst = encap.IPv6(ip).Src(), encap.IPv6(ip).Dst()
	}
	segment := encap.TCP(p.TransportHeader().Slice())
	return connection{netip.AddrPortFrom(src, segment.SrcPort()), netip.AddrPortFrom(dst, segment.DstPort())}
}

// inbound returns the connection of a TCP segment for the stack.
func inbound(ip encap.IP, segment encap.TCP) connection {
	return connection{netip.AddrPortFrom(ip.Dst(), segment.DstPort()), netip.AddrPortFrom(ip.Src(), segment.SrcPort())}
}

// endpoint returns the endpoint of c, or nil if the connection has ended. s is nil for a link that is not configured.
func (c connection) endpoint(s *stack.Stack) *tcp.Endpoint {
	if s == nil {
		return nil
	}
	id := stack.TransportEndpointID{
		LocalAddress: ToAddr(c.local.Addr()), LocalPort: c.local.Port(),
		RemoteAddress: ToAddr(c.remote.Addr()), RemotePort: c.remote.Port(),
	}
	ep, ok := s.FindTransportEndpoint(ProtocolOf(c.local.Addr()), tcp.ProtocolNumber, id, NIC).(*tcp.Endpoint)
	if !ok || ep.EndpointState() == tcp.StateListen {
		return nil
	}
	return ep
}
