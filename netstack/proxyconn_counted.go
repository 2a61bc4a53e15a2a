package netstack

import (
	"net"

	"github.com/ovnd/ovnd/internal/flowlog"
)

// Counted returns a connection whose bytes count for the flow log until it is closed. [Splice] keeps its fast ways.
// It is for the node: the type of flow is internal.
func Counted(c net.Conn, flow *flowlog.Conn) net.Conn {
	socket, isSocket := c.(hostEnd)
	switch {
	case flow == nil:
		return c
	case isSocket:
		return &countedSocket{countedConn{c, flow}, socket}
	}
	return &countedConn{c, flow}
}

type countedConn struct {
	net.Conn
	flow *flowlog.Conn
}

// Read implements [net.Conn].
func (c *countedConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.flow.Count(n)
	return n, err
}

// Write implements [net.Conn].
func (c *countedConn) Write(b []byte) (int, error) {
	n, err := c.Conn.Write(b)
	c.flow.Count(n)
	return n, err
}

// Close implements [net.Conn].
func (c *countedConn) Close() error {
	defer c.flow.Close()
	return c.Conn.Close()
}

// A countedSocket is a hostEnd. Whoever copies by its descriptor has to count; see flowOf.
type countedSocket struct {
	countedConn
	socketCalls
}

// flowOf returns the counter of a socket, or nil.
func flowOf(c hostEnd) *flowlog.Conn {
	if counted, ok := c.(*countedSocket); ok {
		return counted.flow
	}
	return nil
}
