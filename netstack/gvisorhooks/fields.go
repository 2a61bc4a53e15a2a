// Package gvisorhooks is the one place that reaches into gVisor. This package reads unexported fields of TCP endpoints,
// package inline calls unexported functions, and package stacklog sets the global logger. They are three packages
// because ovnet may import only this one.
//
// Programs that import ovnet choose their version of gVisor, so each function here says what it returns if a field is
// missing. The caller of each holds the endpoint's lock.
package gvisorhooks

import (
	"errors"

	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"

	"github.com/ovnd/ovnd/internal/unexported"
)

// Sender returns the state of an endpoint's sender, or nil before the handshake and without the field. gVisor's socket
// options show no sequence numbers, and the one that resets the window does nothing once the peer has closed its half.
func Sender(ep *tcp.Endpoint) *tcp.TCPSenderState {
	var snd *struct{ tcp.TCPSenderState }
	if unexported.Read(&snd, ep, "snd") != nil || snd == nil {
		return nil
	}
	return &snd.TCPSenderState
}

// SendBufferUsed returns the address of the count of bytes in an endpoint's send buffer, or nil without the field.
// gVisor's TCP has no SIOCOUTQ.
func SendBufferUsed(ep *tcp.Endpoint) (used *int) {
	_ = unexported.Locate(&used, ep, "sndQueueInfo.TCPSndBufState.SndBufUsed") // an error leaves nil
	return used
}

// OutOfOrderUsed returns the memory of the received segments that wait for a lost one, or 0 without the field.
func OutOfOrderUsed(ep *tcp.Endpoint) (used int) {
	_ = unexported.Read(&used, ep, "rcv.TCPReceiverState.PendingBufUsed") // an error leaves 0
	return used
}

// SACK returns the SACK blocks that an endpoint keeps, or nil without the field. gVisor sends them only before its own FIN.
func SACK(ep *tcp.Endpoint) (sack *tcp.SACKInfo) {
	_ = unexported.Locate(&sack, ep, "sack") // an error leaves nil
	return sack
}

// NextUnread returns the sequence number of the first byte in an endpoint's receive queue. gVisor ignores the urgent
// pointer, so its caller has to find urgent bytes by their numbers. The error names a missing field.
func NextUnread(ep *tcp.Endpoint) (uint32, error) {
	var receiver tcp.TCPReceiverState
	var hasFIN bool
	err := errors.Join(unexported.Read(&receiver, ep, "rcv.TCPReceiverState"), unexported.Read(&hasFIN, ep, "rcv.closed"))
	next := uint32(receiver.RcvNxt) - uint32(ep.RcvBufUsed)
	if hasFIN {
		next--
	}
	return next, err
}
