//go:build !linux

package sendq

import (
	"net"
	"time"
)

// SocketRTT returns 0: only Linux's estimate is read.
func SocketRTT(net.Conn) time.Duration { return 0 }
