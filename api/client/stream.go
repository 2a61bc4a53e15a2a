package client

import (
	"bufio"
	"errors"
	"net"
	"net/http"
	"time"

	"github.com/ovnd/ovnd/api/types"
)

// A Stream is a connection to a program on a network. The methods of [net.Conn] and CloseWrite always
// work. UnixConn is nil unless the client reaches the node by a unix socket.
type Stream struct {
	*net.UnixConn
	conn net.Conn
	in   *bufio.Reader

	answer *http.Response // to [Client.Connect]; otherwise nil
}

// Warnings returns the node's warnings about the target of [Client.Connect], for the user.
func (s *Stream) Warnings() []string {
	if s.answer == nil {
		return nil
	}
	return s.answer.Header.Values(types.WarningHeader)
}

// Read implements [net.Conn].
func (s *Stream) Read(b []byte) (int, error) { return s.in.Read(b) }

// transport returns the connection to the node.
func (s Stream) transport() net.Conn {
	if s.conn == nil {
		return s.UnixConn
	}
	return s.conn
}

// Write implements [net.Conn].
func (s Stream) Write(b []byte) (int, error) { return s.transport().Write(b) }

// Close implements [net.Conn].
func (s Stream) Close() error { return s.transport().Close() }

// CloseWrite closes the stream for writing (half-close).
func (s Stream) CloseWrite() error {
	c, ok := s.transport().(interface{ CloseWrite() error })
	if !ok {
		return errors.ErrUnsupported
	}
	return c.CloseWrite()
}

// LocalAddr implements [net.Conn].
func (s Stream) LocalAddr() net.Addr { return s.transport().LocalAddr() }

// RemoteAddr implements [net.Conn].
func (s Stream) RemoteAddr() net.Addr { return s.transport().RemoteAddr() }

// SetDeadline implements [net.Conn].
func (s Stream) SetDeadline(t time.Time) error { return s.transport().SetDeadline(t) }

// SetReadDeadline implements [net.Conn].
func (s Stream) SetReadDeadline(t time.Time) error { return s.transport().SetReadDeadline(t) }

// SetWriteDeadline implements [net.Conn].
func (s Stream) SetWriteDeadline(t time.Time) error { return s.transport().SetWriteDeadline(t) }
