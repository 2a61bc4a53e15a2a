package sendq

import (
	"net"
	"syscall"
)

// RawSocket returns the socket below a connection, or nil.
func RawSocket(conn net.Conn) syscall.RawConn {
	for {
		wrapper, ok := conn.(interface{ NetConn() net.Conn })
		if !ok {
			break
		}
		conn = wrapper.NetConn()
	}
	socket, ok := conn.(syscall.Conn)
	if !ok {
		return nil
	}
	raw, _ := socket.SyscallConn() // nil after an error
	return raw
}
