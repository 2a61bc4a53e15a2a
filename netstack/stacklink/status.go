package stacklink

import (
	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/seqnum"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"

	"github.com/ovnd/ovnd/internal/tcp/splice"
	"github.com/ovnd/ovnd/netstack/gvisorhooks"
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
		s.Ended, s.HasFIN, s.Unacked = true, true, e.refusedBytes()
	case tcp.StateCloseWait, tcp.StateLastAck, tcp.StateClosing:
		s.HasFIN = true
	default:
	}
	if AwaitsFINAck(state) {
		s.Unacked++
	}
	s.InFlight = s.Unacked > 0 && (e.send.direct.Load() > 0 || hasDataInFlight(Unwrap(ep)))
	return s
}

// nextLateByte returns the sequence number of the next byte to write, if the peer has sent its FIN. A reset makes gVisor
// forget how much was not acknowledged.
func (e *budgeted) nextLateByte() (next seqnum.Value, isLate bool) {
	if tcp.EndpointState(e.State()) != tcp.StateCloseWait {
		return 0, false
	}
	if end := e.lateWrite.Load(); end != nil {
		return *end, true
	}
	next, isLate = e.firstUnacked() // first: an ACK in between must not make a later write look refused
	return next.Add(seqnum.Size(e.send.Queued())), isLate
}

// refusedBytes returns how many bytes of an ended connection were not acknowledged, if some were written after the peer's FIN.
func (e *budgeted) refusedBytes() int {
	end := e.lateWrite.Load()
	if end == nil {
		return 0
	}
	if first, ok := e.firstUnacked(); ok && first.LessThan(*end) {
		return int(first.Size(*end))
	}
	return 0
}

// firstUnacked returns SND.UNA. It takes the endpoint's lock.
func (e *budgeted) firstUnacked() (first seqnum.Value, ok bool) {
	ep := Unwrap(e)
	ep.LockUser()
	defer ep.UnlockUser()
	if snd, _, ok := e.send.state(); ok {
		return snd.SndUna - seqnum.Value(e.send.direct.Load()), true
	}
	return 0, false
}

// hasDataInFlight reports whether ep has sent data into an open window that is not acknowledged yet. It takes the endpoint's lock.
func hasDataInFlight(ep *tcp.Endpoint) bool {
	ep.LockUser()
	defer ep.UnlockUser()
	snd := gvisorhooks.Sender(ep)
	return snd != nil && snd.SndUna != snd.SndNxt && snd.SndWnd > 0
}

// HasUnackedData reports whether the peer of a [Budgeted] endpoint has not acknowledged all data. A FIN does not count.
func HasUnackedData(ep tcpip.Endpoint) bool { return ep.(*budgeted).send.Queued() > 0 }

// AwaitsFINAck reports whether a connection in a state has queued a FIN that the peer has not acknowledged.
func AwaitsFINAck(state tcp.EndpointState) bool {
	return state == tcp.StateFinWait1 || state == tcp.StateClosing || state == tcp.StateLastAck
}
