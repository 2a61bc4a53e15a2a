package clienthello

import (
	"crypto/tls"
	"errors"
	"io"
	"net"
	"time"
)

// This file tells the protocols on one TCP port apart by the ALPN names (RFC 7301) in a
// connection's TLS ClientHello.

// helloTimeout limits the wait for a ClientHello.
const helloTimeout = 10 * time.Second

// PeekALPN returns the protocols that the client of conn offers, and a connection from which the ClientHello can be read
// again. It writes nothing. It returns an error if the client sends no ClientHello in time.
func PeekALPN(conn *net.TCPConn) (protocols []string, unread net.Conn, err error) {
	if err := conn.SetReadDeadline(time.Now().Add(helloTimeout)); err != nil {
		return nil, nil, err
	}
	var reader Reader
	var head []byte
	for buf := make([]byte, 2048); ; {
		n, err := conn.Read(buf)
		if err != nil {
			return nil, nil, err
		}
		head = append(head, buf[:n]...)
		switch hello, err := reader.Feed(buf[:n]); {
		case err == nil:
			return hello.Protocols, &replayed{TCPConn: conn, head: head}, conn.SetReadDeadline(time.Time{})
		case !errors.Is(err, ErrIncomplete):
			return nil, nil, err
		}
	}
}

// replayed is a socket whose first bytes were read already.
type replayed struct {
	*net.TCPConn
	head []byte
}

func (c *replayed) Read(b []byte) (int, error) {
	if len(c.head) == 0 {
		return c.TCPConn.Read(b)
	}
	n := copy(b, c.head)
	c.head = c.head[n:]
	return n, nil
}

// WriteTo hides the socket's own method, which would skip head.
func (c *replayed) WriteTo(w io.Writer) (int64, error) {
	return io.Copy(w, struct{ io.Reader }{c})
}

// alertNoProtocol is no_application_protocol (RFC 7301 section 3.2).
const alertNoProtocol = 120

// IsALPNRefused reports whether a client's handshake has failed because the server knows only other protocols.
func IsALPNRefused(err error) bool {
	op, ok := errors.AsType[*net.OpError](err)
	return ok && op.Err.Error() == tls.AlertError(alertNoProtocol).Error()
}
