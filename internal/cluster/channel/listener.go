package channel

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/internal/tcp/serving"
	"github.com/ovnd/ovnd/internal/wakeup"
)

const (
	// maxConnections limits the open connections of all managers.
	maxConnections = 256
	// Handshakes at the same time: in all, and from one address.
	maxHandshakes       = 256
	maxHandshakesOfAddr = 64
	handshakeTimeout    = 10 * time.Second
	// loggedRefusals is the number of refusals after which the log has only one a minute: top asks every second.
	loggedRefusals = 10
	// recheckInterval is how long a connection may outlast its manager's demotion or removal.
	recheckInterval = time.Second
)

var (
	errNoManager = errors.New("it does not know this node as a manager")
	errFull      = fmt.Errorf("it already has %d connections from managers: end some commands", maxConnections)
)

// Config says whom a [Listener] admits.
type Config struct {
	// IsManager reports whether a node is a manager now. A certificate cannot tell: it stays valid after
	// a demotion.
	IsManager func(nodeID string) bool
	// Refusal, if not nil, is the answer to every manager.
	Refusal error
	// Grants admit other connections, also in spite of Refusal: this node has asked for them.
	Grants *Grants
	Log    *slog.Logger
}

// A Listener is a node's end of the channel. Its Accept returns the connections of managers, each a [*Conn].
// It outlives the TCP listeners that [Listener.Serve] takes them from.
type Listener struct {
	cfg        Config
	handshakes serving.Gate
	refusals   rate.Sometimes // of the log
	slots      chan struct{}  // has an element for each open connection
	admitted   chan *Conn
	closed     context.Context
	close      context.CancelFunc
}

// NewListener returns a listener that has no connections before Serve.
func NewListener(cfg Config) *Listener {
	l := &Listener{cfg: cfg, slots: make(chan struct{}, maxConnections), admitted: make(chan *Conn)}
	l.cfg.Grants = cmp.Or(cfg.Grants, new(Grants))
	l.refusals.First, l.refusals.Interval = loggedRefusals, time.Minute
	l.closed, l.close = context.WithCancel(context.Background())
	return l
}

// Serve takes connections from ln until that fails, and then closes them. config returns a new configuration
// that verifies the swarm's certificates.
func (l *Listener) Serve(ln net.Listener, config func() (*tls.Config, error)) error {
	var conns sync.WaitGroup
	defer conns.Wait()
	ctx, cancel := context.WithCancel(l.closed)
	defer cancel()
	for {
		conn, err := ln.Accept()
		if err != nil {
			return err
		}
		conns.Go(func() { l.serve(ctx, conn, config) })
	}
}

// serve returns when a connection has ended.
func (l *Listener) serve(ctx context.Context, conn net.Conn, config func() (*tls.Config, error)) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	raw := &rawConn{Conn: conn, onClose: cancel}
	context.AfterFunc(ctx, func() { _ = raw.Close() })
	c, token, err := l.handshake(ctx, raw, config)
	if err != nil {
		l.cfg.Log.Debug("handshake on the managers' channel failed", "from", conn.RemoteAddr(), "error", err)
		return
	}
	if token != "" {
		l.serveGranted(ctx, c, token)
		return
	}
	if err := l.admit(c); err != nil {
		l.refuse(c, err)
		return
	}
	defer func() { <-l.slots }()
	_, _ = io.WriteString(c, "\n") // the server's first read fails too
	select {
	case l.admitted <- c:
		l.recheck(ctx, c)
	case <-ctx.Done():
	}
}

func (l *Listener) refuse(c *Conn, reason error) {
	l.refusals.Do(func() { l.cfg.Log.Info("refused a request of another node", "node", c.Peer(), "error", reason) })
	_, _ = io.WriteString(c, reason.Error()+"\n") // the connection ends either way
}

// handshake also returns the token of a connection that claims a grant.
func (l *Listener) handshake(ctx context.Context, raw *rawConn, newConfig func() (*tls.Config, error)) (*Conn, string, error) {
	config, err := newConfig()
	if err != nil {
		return nil, "", err
	}
	config.NextProtos, config.SessionTicketsDisabled = []string{protocol, grantProtocol}, true
	l.handshakes.Enter(raw, maxHandshakes, maxHandshakesOfAddr)
	defer l.handshakes.Leave(raw)
	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	c := newConn(tls.Server, raw, config)
	if err := c.HandshakeContext(ctx); err != nil || c.ConnectionState().NegotiatedProtocol != grantProtocol {
		return c, "", err
	}
	defer context.AfterFunc(ctx, func() { _ = c.Close() })()
	var token [tokenSize]byte
	_, err = io.ReadFull(c, token[:])
	return c, string(token[:]), err
}

// admit takes a slot for a connection, or returns the reason to refuse it.
func (l *Listener) admit(c *Conn) error {
	if !crypto.IsManager(c.ConnectionState().PeerCertificates[0]) || !l.cfg.IsManager(c.Peer()) {
		return errNoManager
	}
	if l.cfg.Refusal != nil {
		return l.cfg.Refusal
	}
	select {
	case l.slots <- struct{}{}:
		return nil
	default:
		return errFull
	}
}

// recheck returns when ctx ends or the other end is no longer a manager.
func (l *Listener) recheck(ctx context.Context, c *Conn) {
	nodeID := c.Peer()
	for range wakeup.AlignedTicks(ctx.Done(), recheckInterval) {
		if !l.cfg.IsManager(nodeID) {
			l.cfg.Log.Info("closing a connection of a node that is no longer a manager", "node", nodeID)
			return
		}
	}
}

// Accept implements [net.Listener].
func (l *Listener) Accept() (net.Conn, error) {
	select {
	case c := <-l.admitted:
		return c, nil
	case <-l.closed.Done():
		return nil, net.ErrClosed
	}
}

// Close implements [net.Listener]. It closes the connections too.
func (l *Listener) Close() error {
	l.close()
	return nil
}

// Addr implements [net.Listener].
func (*Listener) Addr() net.Addr { return &net.TCPAddr{Port: Port} }
