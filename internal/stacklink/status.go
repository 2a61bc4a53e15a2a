package stacklink

import (
	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"

	"github.com/ovnd/ovnd/internal/proxy/splice"
)

// StatusOf returns the status of a [Budgeted] endpoint. It takes the endpoint's lock.
//
// After a FIN gVisor's state does not show a reset: the connection has just ended.
func StatusOf(ep tcpip.Endpoint) splice.Status {
	e := ep.(*budgeted)
	s := splice.Status{Closed: e.closed.Load(), Unacked: e.send.Queued()}
	state := tcp.EndpointState(e.State())
	switch state {
	case tcp.StateError:
		s.Ended, s.Failed = true, true
	case tcp.StateTimeWait, tcp.StateClose:
		s.Ended, s.HasFIN = true, true
	case tcp.StateCloseWait, tcp.StateLastAck, tcp.StateClosing:
		s.HasFIN = true
	default:
	}
	if AwaitsFINAck(state) {
		s.Unacked++
	}
	s.InFlight = s.Unacked > 0 && hasDataInFlight(Unwrap(ep))
	return s
}

// hasDataInFlight reports whether ep has sent data into an open window that is not acknowledged yet. It takes the endpoint's lock.
func hasDataInFlight(ep *tcp.Endpoint) bool {
	ep.LockUser()
	defer ep.UnlockUser()
	snd := senderStateOf(ep)
	return snd != nil && snd.SndUna != snd.SndNxt && snd.SndWnd > 0
}

// HasUnackedData reports whether the peer of a [Budgeted] endpoint has not acknowledged all data. A FIN does not count.
func HasUnackedData(ep tcpip.Endpoint) bool { return ep.(*budgeted).send.Queued() > 0 }

// AwaitsFINAck reports whether a connection in a state has queued a FIN that the peer has not acknowledged.
func AwaitsFINAck(state tcp.EndpointState) bool {
	return state == tcp.StateFinWait1 || state == tcp.StateClosing || state == tcp.StateLastAck
}
