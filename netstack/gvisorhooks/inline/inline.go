// Package inline runs gVisor's TCP on the caller's goroutine.
//
// gVisor passes each segment to one of its own goroutines, and starts another for each handshake. Go wakes threads for
// them, and a connection's memory moves between cores. That is a large part of a short connection's cost. gVisor has no
// option to avoid it, so this package calls the functions that those goroutines call: see links_unsafe.go.
package inline

import (
	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/stack"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"
	"gvisor.dev/gvisor/pkg/waiter"

	"github.com/ovnd/ovnd/internal/unexported"
)

// A Listener answers SYNs to any address and port, like a [tcp.Forwarder].
type Listener struct {
	stack   *stack.Stack
	context *listenContext
}

// NewListener returns a listener whose connections have a receive buffer of window bytes.
// The error names a field that this version of gVisor lacks.
func NewListener(s *stack.Stack, window int) (*Listener, error) {
	l := &Listener{stack: s}
	if err := unexported.Read(&l.context, tcp.NewForwarder(s, window, 0, nil), "listen"); err != nil {
		return nil, err
	}
	return l, nil
}

// Accept answers a SYN and returns the new endpoint, in SYN-RECEIVED. queue gets an event when
// the handshake succeeds or fails. The caller closes the endpoint in both cases.
func (l *Listener) Accept(id stack.TransportEndpointID, syn *stack.PacketBuffer, queue *waiter.Queue) (*tcp.Endpoint, tcpip.Error) {
	s, err := newIncomingSegment(id, l.stack.Clock(), syn)
	if err != nil {
		return nil, &tcpip.ErrMalformedHeader{}
	}
	defer releaseSegment(s)
	h, terr := startHandshake(l.context, s, parseSynSegmentOptions(s), queue, nil)
	if terr != nil {
		return nil, terr
	}
	return h.ep, nil
}

// Refuse answers a SYN with a reset.
func (l *Listener) Refuse(id stack.TransportEndpointID, syn *stack.PacketBuffer) {
	l.stack.TransportProtocolInstance(tcp.ProtocolNumber).HandleUnknownDestinationPacket(id, syn)
}

// Process calls deliver, which passes segments for ep to the stack, and processes them. It
// leaves them to gVisor's goroutines if another goroutine has locked ep, or in TIME-WAIT.
func Process(ep *tcp.Endpoint, deliver func()) {
	// gVisor only queues segments between LockUser and UnlockUser. ResumeWork releases the
	// mutex for the handlers, and leaves that mark.
	ep.LockUser()
	ep.ResumeWork()
	deliver()
	switch ep.EndpointState() {
	case tcp.StateSynRecv:
		handleConnecting(ep)
	case tcp.StateTimeWait:
	default:
		handleConnected(ep) // ignores other states
	}
	ep.LockUser()
	ep.UnlockUser()
}

// EndTimeWait ends the TIME-WAIT of ep as its timer does, and does nothing in other states.
// Unlike with Abort, the data that ep has acknowledged can still be read.
func EndTimeWait(ep *tcp.Endpoint) { timeWaitTimerExpired(ep) }
