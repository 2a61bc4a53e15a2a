// Package channel connects a manager to another node of its swarm, for calls of that node's API.
//
// A connection is TLS with the swarm's certificates at both ends. After the handshake the node sends one
// line: an empty one if it accepts the manager, or else the reason for its refusal. Then the connection
// carries HTTP. Package apiserver decides which routes it serves there.
//
// Any node can open a connection for which it has a [Grant].
package channel

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ovnd/ovnd/internal/text/printable"
)

const (
	// Port is the TCP port of the channel at a node's lb- address on the ingress network.
	Port = 5001
	// protocol is the ALPN name.
	protocol = "ovnd-api/1"
	// maxRefusal limits the node's first line, in bytes.
	maxRefusal = 512
)

// ErrUnsupported means that a node has no channel: it is Docker's.
var ErrUnsupported = errors.New("it is Docker's node")

// ErrNoAnswer means that a node has not answered in time.
var ErrNoAnswer = errors.New("it does not answer")

// A Conn is an authenticated connection between a manager and a node. Unlike TCP it tells a half-close
// (TLS's close_notify) from a disconnect (the end of the TCP stream).
type Conn struct {
	*tls.Conn
	raw   *rawConn
	batch *batchConn // between TLS and raw
	drain sync.Once

	reading sync.Mutex // of batch
}

// newConn returns a connection before its handshake. side is [tls.Client] or [tls.Server].
func newConn(side func(net.Conn, *tls.Config) *tls.Conn, raw *rawConn, config *tls.Config) *Conn {
	batch := newBatchConn(raw)
	return &Conn{Conn: side(batch, config), raw: raw, batch: batch}
}

// Write implements [net.Conn].
func (c *Conn) Write(b []byte) (n int, err error) {
	if failed := c.batch.corked(func() { n, err = c.Conn.Write(b) }); failed != nil {
		return 0, failed
	}
	return n, err
}

// Peer returns the node ID of the other end.
func (c *Conn) Peer() string { return c.ConnectionState().PeerCertificates[0].Subject.CommonName }

// Read implements [net.Conn].
func (c *Conn) Read(b []byte) (int, error) {
	c.reading.Lock()
	defer c.reading.Unlock()
	n, err := c.Conn.Read(b)
	for more := 0; err == nil && n < len(b) && c.batch.hasRecord(); n += more {
		more, err = c.Conn.Read(b[n:])
	}
	if errors.Is(err, io.EOF) {
		c.drain.Do(func() { go c.raw.awaitEnd() })
	}
	return n, err
}

// Gone reports whether the other end has disconnected, and not only closed its side for writing. It is
// false while there is unread data.
func (c *Conn) Gone() bool { return c.raw.ended.Load() }

// Close disconnects without a half-close.
func (c *Conn) Close() error { return c.raw.Close() }

// A rawConn is the TCP connection below a Conn.
type rawConn struct {
	net.Conn
	ended   atomic.Bool
	onClose func() // optional
}

func (c *rawConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	failed, ok := errors.AsType[net.Error](err)
	timedOut := ok && failed.Timeout()
	if err != nil && !timedOut {
		c.ended.Store(true)
	}
	return n, err
}

func (c *rawConn) awaitEnd() { _, _ = io.Copy(io.Discard, struct{ io.Reader }{c}) } // Read records the end

// SetWriteDeadline does nothing. crypto/tls would give a half-close up if the reader pauses for five seconds.
func (*rawConn) SetWriteDeadline(time.Time) error { return nil }

func (c *rawConn) Close() error {
	c.ended.Store(true)
	if c.onClose != nil {
		c.onClose()
	}
	return c.Conn.Close()
}

// Open opens the channel on a manager's TCP connection to a node. config verifies the swarm's certificates.
// ctx limits only the handshake. After an error conn is closed.
func Open(ctx context.Context, conn net.Conn, config *tls.Config, nodeID string) (*Conn, error) {
	return open(ctx, conn, config, nodeID, protocol, "")
}

func open(ctx context.Context, conn net.Conn, config *tls.Config, nodeID, alpn, token string) (*Conn, error) {
	config = config.Clone()
	config.NextProtos = []string{alpn}
	c := newConn(tls.Client, &rawConn{Conn: conn}, config)
	stop := context.AfterFunc(ctx, func() { _ = c.Close() })
	err := c.awaitAdmission(ctx, nodeID, token)
	if !stop() {
		err = context.Cause(ctx)
	}
	if err != nil {
		_ = c.Close()
		return nil, err
	}
	return c, nil
}

func (c *Conn) awaitAdmission(ctx context.Context, nodeID, token string) error {
	if err := c.HandshakeContext(ctx); err != nil {
		return err
	}
	if c.Peer() != nodeID {
		return fmt.Errorf("another node, %s, answers at its address", c.Peer())
	}
	_, _ = io.WriteString(c, token) // the read fails too
	// This line is a TLS record of its own, so the buffer gets nothing that follows.
	line, err := bufio.NewReader(io.LimitReader(c.Conn, maxRefusal)).ReadString('\n')
	if err != nil {
		return fmt.Errorf("it has closed the connection: %w", err)
	}
	if line != "\n" {
		return errors.New(printable.Text(strings.TrimSuffix(line, "\n")))
	}
	return nil
}
