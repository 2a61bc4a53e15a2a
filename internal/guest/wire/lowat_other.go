//go:build !linux && !darwin

package wire

import "net"

// limitUnsent does nothing: only Linux and macOS have TCP_NOTSENT_LOWAT.
func limitUnsent(net.Conn) {}
