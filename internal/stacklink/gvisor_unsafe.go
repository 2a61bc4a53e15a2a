package stacklink

import (
	"reflect"

	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"
)

// windowOf returns the state of gVisor's congestion control. The caller holds the endpoint's lock.
//
// The state is in an unexported field. The socket option that resets it does nothing once the peer has
// closed its half. The result is nil before the handshake, and with a version of gVisor that lacks the
// field: programs that import ovnet choose that version.
func windowOf(ep *tcp.Endpoint) *tcp.TCPSenderState {
	snd := reflect.ValueOf(ep).Elem().FieldByName("snd")
	if snd.Kind() != reflect.Pointer || snd.Elem().Kind() != reflect.Struct {
		return nil
	}
	state := snd.Elem().FieldByName("TCPSenderState")
	if !state.IsValid() || state.Type() != reflect.TypeFor[tcp.TCPSenderState]() {
		return nil
	}
	return (*tcp.TCPSenderState)(state.Addr().UnsafePointer())
}
