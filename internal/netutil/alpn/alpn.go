// Package alpn tells the protocols on one TCP port apart by the ALPN names (RFC 7301) in a
// connection's TLS ClientHello.
package alpn

import (
	"bytes"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"time"
)

// helloTimeout limits the wait for a ClientHello. crypto/tls limits its size to 64 KiB.
const helloTimeout = 10 * time.Second

var errPeeked = errors.New("the ClientHello was read")

// Peek returns the protocols that the client of conn offers, and a connection from which the
// ClientHello can be read again. It writes nothing. The error reports a client that sends no
// ClientHello in time.
func Peek(conn *net.TCPConn) (protocols []string, unread net.Conn, err error) {
	if err := conn.SetReadDeadline(time.Now().Add(helloTimeout)); err != nil {
		return nil, nil, err
	}
	var read bytes.Buffer
	err = tls.Server(readOnly{Conn: conn, r: io.TeeReader(conn, &read)}, &tls.Config{
		GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
			protocols = hello.SupportedProtos
			return nil, errPeeked
		},
	}).Handshake()
	if !errors.Is(err, errPeeked) {
		return nil, nil, err
	}
	return protocols, &replayed{TCPConn: conn, head: read.Bytes()}, conn.SetReadDeadline(time.Time{})
}

// readOnly discards writes, such as the alert that ends the handshake of Peek.
type readOnly struct {
	net.Conn
	r io.Reader
}

func (c readOnly) Read(b []byte) (int, error) { return c.r.Read(b) }
func (readOnly) Write(b []byte) (int, error)  { return len(b), nil }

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

// Refused reports whether a client's handshake has failed because the server knows only other protocols.
func Refused(err error) bool {
	op, ok := errors.AsType[*net.OpError](err)
	return ok && op.Err.Error() == tls.AlertError(alertNoProtocol).Error()
}
