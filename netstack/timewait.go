package netstack

import (
	"gvisor.dev/gvisor/pkg/tcpip/stack"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"

	"github.com/ovnd/ovnd/encap"
)

// maxSYN is the largest size of a SYN without data, in bytes: IPv6 header, TCP header
// and options.
const maxSYN = 128

// endTimeWait ends a connection of s in TIME-WAIT if packet is a SYN with which the
// client opens a new connection from the same port (RFC 9293 §3.6.1 allows it). gVisor
// would pass such a SYN to a listening endpoint. There is none here, so the client
// would wait a second before it repeats the SYN.
func endTimeWait(s *stack.Stack, packet []byte) {
	if len(packet) > maxSYN {
		return
	}
	ip, segment, ok := parseSegment(packet)
	if !ok || segment.Flags()&(encap.TCPFlagSYN|encap.TCPFlagACK|encap.TCPFlagRST) != encap.TCPFlagSYN {
		return
	}
	id := stack.TransportEndpointID{
		LocalAddress: toAddr(ip.Dst()), LocalPort: segment.DstPort(),
		RemoteAddress: toAddr(ip.Src()), RemotePort: segment.SrcPort(),
	}
	ep, ok := s.FindTransportEndpoint(protocolOf(ip.Dst()), tcp.ProtocolNumber, id, nic).(*tcp.Endpoint)
	if ok && ep.EndpointState() == tcp.StateTimeWait {
		ep.Abort()
	}
}
