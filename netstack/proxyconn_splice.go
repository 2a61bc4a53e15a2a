package netstack

import (
	"net"

	"github.com/ovnd/ovnd/internal/flow/flowlog"
	"github.com/ovnd/ovnd/internal/tcp/splice"
)

// Splice copies between a and b until both directions have ended or one fails, and closes both. It
// passes half-closes and resets on. Idle connections hold no buffer if they are TCP sockets or from
// [Host.DialContext]. Closing either connection ends Splice. Its peer then gets a reset, unless its data was complete.
func Splice(a, b net.Conn) {
	splice.SetAbortive(a, true)
	splice.SetAbortive(b, true)
	spliceAbortive(a, b)
}

// spliceAbortive is [Splice] for connections that are abortive already.
func spliceAbortive(a, b net.Conn) {
	a, flowA := uncounted(a)
	b, flowB := uncounted(b)
	defer flowA.Close()
	defer flowB.Close()
	count := func(n int) {
		flowA.Count(n)
		flowB.Count(n)
	}
	if _, ok := b.(*stackConn); ok {
		a, b = b, a
	}
	near, inStack := a.(*stackConn)
	far, isSocket := b.(hostEnd)
	if !inStack || !isSocket {
		splice.CountConns(a, b, count)
		return
	}
	if socket, ok := far.(*hostSocket); ok {
		spliceOnLoop(near, socket, count)
		return
	}
	p := &hostPair{A: near, Count: count}
	p.join(near.ep, near.queue, far)
	defer p.release()
	p.Run(func() error { return p.copyDown(p.download) }, func() error { return p.copyUp(p.upload) })
}

// spliceOnLoop copies as a [proxyConn], and returns when both ends are closed.
func spliceOnLoop(near *stackConn, far *hostSocket, count func(n int)) {
	done := make(chan struct{})
	c := &proxyConn{near: &loopConn{loop: near.loop, key: near.key()}, socket: far, done: func() { close(done) }}
	c.A, c.Count = near, count
	c.hostPair.join(near.ep, near.queue, far)
	far.raw.notifyClose(c.near)
	c.enter()
	<-done
}

// forLoop returns the end that replaces client in [Splice] with far, so that the connection can run on the loop of
// far's stack. If that is a new end, client is closed, but its connection stays open.
func forLoop(client *net.TCPConn, far net.Conn) net.Conn {
	far, _ = uncounted(far)
	if _, inStack := far.(*stackConn); !inStack {
		return client
	}
	socket, err := takeSocket(client)
	if err != nil { // no descriptor is free: goroutines copy
		return client
	}
	return socket
}

// Splice lets package proxy call [Splice] without importing this package. The receiver is a or b.
func (*stackConn) Splice(a, b net.Conn) { Splice(a, b) }

// Splice is as for a stackConn.
func (*countedConn) Splice(a, b net.Conn) { Splice(a, b) }

// Counted returns a connection whose bytes count for the flow log until it is closed. [Splice] copies it
// as fast as c.
func Counted(c net.Conn, flow *flowlog.Conn) net.Conn {
	if flow == nil {
		return c
	}
	return &countedConn{c, flow}
}

// uncounted is the reverse of Counted. flow may be nil.
func uncounted(c net.Conn) (_ net.Conn, flow *flowlog.Conn) {
	if counted, ok := c.(*countedConn); ok {
		return counted.Conn, counted.flow
	}
	return c, nil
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

// CloseWrite closes the connection for writing (half-close).
func (c *countedConn) CloseWrite() error {
	splice.CloseWrite(c.Conn)
	return nil
}

// Reset and NetConn are for package splice.
func (c *countedConn) Reset()            { splice.Reset(c.Conn) }
func (c *countedConn) NetConn() net.Conn { return c.Conn }

// Close implements [net.Conn].
func (c *countedConn) Close() error {
	defer c.flow.Close()
	return c.Conn.Close()
}
