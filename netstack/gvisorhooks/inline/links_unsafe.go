package inline

import (
	_ "unsafe" // for go:linkname

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/stack"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"
	"gvisor.dev/gvisor/pkg/waiter"
)

/* Unexported names of gVisor's package tcp

If gVisor removes a function, the linker fails. If it changes a signature or one of the two
fields, TestSameAsGVisor does. Then follow the change, or keep the previous version. */

type (
	listenContext struct{}
	segment       struct{}
	handshake     struct{ ep *tcp.Endpoint } // the first of gVisor's fields
)

//go:linkname newIncomingSegment gvisor.dev/gvisor/pkg/tcpip/transport/tcp.newIncomingSegment
func newIncomingSegment(stack.TransportEndpointID, tcpip.Clock, *stack.PacketBuffer) (*segment, error)

//go:linkname releaseSegment gvisor.dev/gvisor/pkg/tcpip/transport/tcp.(*segment).DecRef
func releaseSegment(*segment)

//go:linkname parseSynSegmentOptions gvisor.dev/gvisor/pkg/tcpip/transport/tcp.parseSynSegmentOptions
func parseSynSegmentOptions(*segment) header.TCPSynOptions

//go:linkname startHandshake gvisor.dev/gvisor/pkg/tcpip/transport/tcp.(*listenContext).startHandshake
func startHandshake(*listenContext, *segment, header.TCPSynOptions, *waiter.Queue, tcpip.PacketOwner) (*handshake, tcpip.Error)

//go:linkname handleConnecting gvisor.dev/gvisor/pkg/tcpip/transport/tcp.handleConnecting
func handleConnecting(*tcp.Endpoint)

//go:linkname handleConnected gvisor.dev/gvisor/pkg/tcpip/transport/tcp.handleConnected
func handleConnected(*tcp.Endpoint)

//go:linkname timeWaitTimerExpired gvisor.dev/gvisor/pkg/tcpip/transport/tcp.(*Endpoint).timeWaitTimerExpired
func timeWaitTimerExpired(*tcp.Endpoint)
