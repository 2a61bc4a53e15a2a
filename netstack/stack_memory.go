package netstack

import (
	"gvisor.dev/gvisor/pkg/tcpip/stack"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"

	"github.com/ovnd/ovnd/internal/stacklink"
)

// The buffers of a TCP connection while memory is short, in bytes.
const (
	smallSendBuffer    = 96 << 10
	smallReceiveBuffer = 64 << 10
)

// fitBuffers shrinks the buffers of a stack's TCP connections while memory is short, and enlarges them again
// afterwards. Refusing new connections is not enough: each open one could still fill megabytes. Data that
// is in a buffer already stays there.
func fitBuffers(s *stack.Stack, short bool) {
	for _, ep := range s.RegisteredEndpoints() {
		conn, ok := ep.(*tcp.Endpoint)
		if !ok || conn.EndpointState() == tcp.StateListen {
			continue
		}
		options := conn.SocketOptions()
		switch isSmall := options.GetSendBufferSize() == smallSendBuffer; {
		case short && !isSmall:
			options.SetSendBufferSize(smallSendBuffer, true)
			options.SetReceiveBufferSize(smallReceiveBuffer, true)
		case isSmall && !short:
			options.SetSendBufferSize(stacklink.TCPBufferDefault, true)
			options.SetReceiveBufferSize(stacklink.TCPBufferDefault, true)
		}
	}
}
