package stacklink

import (
	"net/netip"

	"gvisor.dev/gvisor/pkg/tcpip/stack"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/firewall"
)

// Connections returns the TCP connections of a stack. serves reports whether it accepts connections at a port.
func Connections(s *stack.Stack, serves func(port uint16) bool) (flows []firewall.Flow) {
	for _, ep := range s.RegisteredEndpoints() {
		t, ok := ep.(*tcp.Endpoint)
		if !ok || t.EndpointState() == tcp.StateListen || t.EndpointState() == tcp.StateTimeWait {
			continue
		}
		id := t.Info().(*stack.TransportEndpointInfo).ID
		flows = append(flows, firewall.Flow{
			Protocol: encap.ProtocolTCP, Inbound: serves(id.LocalPort),
			Local:  netip.AddrPortFrom(FromAddr(id.LocalAddress), id.LocalPort),
			Remote: netip.AddrPortFrom(FromAddr(id.RemoteAddress), id.RemotePort),
		})
	}
	return flows
}
