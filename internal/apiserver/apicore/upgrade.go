package apicore

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
)

// Upgrade is the [Upgrader] for a server whose only client is package api/client.
func Upgrade(_ context.Context, w http.ResponseWriter, _ *http.Request) (net.Conn, error) {
	conn, buffered, err := http.NewResponseController(w).Hijack()
	if err != nil {
		return nil, fmt.Errorf("cannot take over the connection: %w", err)
	}
	_, _ = io.WriteString(conn, "HTTP/1.1 101 UPGRADED\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n") // the next write fails too
	_ = w.Header().Write(conn)
	_, _ = io.WriteString(conn, "\r\n")
	return WithBuffered(conn, buffered.Reader), nil
}

// WithBuffered returns conn, with any data that the HTTP server has buffered in in.
func WithBuffered(conn net.Conn, in io.Reader) net.Conn {
	if b, ok := in.(interface{ Buffered() int }); ok && b.Buffered() == 0 {
		return conn
	}
	return aheadConn{conn, in}
}

// An aheadConn is a connection whose first data is in a buffer.
type aheadConn struct {
	net.Conn
	in io.Reader
}

// Read implements [net.Conn].
func (c aheadConn) Read(b []byte) (int, error) { return c.in.Read(b) }

// CloseWrite closes the connection for writing.
func (c aheadConn) CloseWrite() error {
	if h, ok := c.Conn.(interface{ CloseWrite() error }); ok {
		return h.CloseWrite()
	}
	return c.Close()
}
