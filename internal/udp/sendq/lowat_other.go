//go:build !linux && !darwin

package sendq

import "net"

// LimitUnsent does nothing: only Linux and macOS have TCP_NOTSENT_LOWAT.
func LimitUnsent(net.Conn) {}

// WaitUnsent does nothing on this system.
func WaitUnsent(net.Conn) {}
