package channel

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"slices"
	"sync"

	"github.com/ovnd/ovnd/internal/tcp/clienthello"
)

const (
	// grantProtocol is the ALPN name of a connection that begins with a grant's token, and carries no HTTP.
	grantProtocol = "ovnd-grant/1"
	// tokenSize is the length of a token, in bytes.
	tokenSize = 26
)

var errNoGrant = errors.New("it does not expect this connection any more")

// A Stream is a connection with a half-close.
type Stream interface {
	io.ReadWriteCloser
	CloseWrite() error
}

// Grants are the connections that a node expects from other nodes, at a manager's request. The zero value is ready.
type Grants struct {
	mu   sync.Mutex
	open map[grantKey]*Grant
}

type grantKey struct{ nodeID, token string }

// A Grant admits one connection of one node, which may be a worker. It gives no access to the API.
type Grant struct {
	Token  string
	grants *Grants
	nodeID string
	conn   chan Stream
}

// Issue returns a new grant for a node. The caller must revoke it.
func (g *Grants) Issue(nodeID string) *Grant {
	grant := &Grant{Token: rand.Text()[:tokenSize], grants: g, nodeID: nodeID, conn: make(chan Stream, 1)}
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.open == nil {
		g.open = make(map[grantKey]*Grant)
	}
	g.open[grantKey{nodeID, grant.Token}] = grant
	return grant
}

// Redeem passes a node's connection to the grant's Wait, and uses the grant up.
func (g *Grants) Redeem(nodeID, token string, conn Stream) error {
	return g.redeem(grantKey{nodeID, token}, conn, func() {})
}

// redeem calls accepted before it passes the connection on.
func (g *Grants) redeem(key grantKey, conn Stream, accepted func()) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	grant := g.open[key]
	if grant == nil {
		return errNoGrant
	}
	delete(g.open, key)
	accepted()
	grant.conn <- conn
	return nil
}

// Wait returns the node's connection, which the caller has to close.
func (g *Grant) Wait(ctx context.Context) (Stream, error) {
	select {
	case conn := <-g.conn:
		return conn, nil
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

// Revoke ends a grant. It does not affect a connection that Wait has returned.
func (g *Grant) Revoke() {
	g.grants.mu.Lock()
	defer g.grants.mu.Unlock()
	delete(g.grants.open, grantKey{g.nodeID, g.Token})
	select {
	case conn := <-g.conn:
		_ = conn.Close() // it has carried nothing
	default:
	}
}

// OpenGranted is [Open] for the connection that a grant admits.
func OpenGranted(ctx context.Context, conn net.Conn, config *tls.Config, nodeID, token string) (*Conn, error) {
	return open(ctx, conn, config, nodeID, grantProtocol, token)
}

// TakeGranted serves a TCP connection to another port of the node, if it asks only for a grant, until it ends. It returns
// any other connection unread. While the node has issued no grant, it does not look at the connection.
func (l *Listener) TakeGranted(conn net.Conn, config func() (*tls.Config, error)) (other net.Conn) {
	tcp, ok := conn.(*net.TCPConn)
	if !ok || !l.cfg.Grants.anyOpen() {
		return conn
	}
	l.handshakes.Enter(conn, maxHandshakes, maxHandshakesOfAddr)
	protocols, unread, err := clienthello.PeekALPN(tcp)
	l.handshakes.Leave(conn)
	switch {
	case err != nil:
		_ = conn.Close() // it is of no use to others either
	case slices.Equal(protocols, []string{grantProtocol}):
		l.serve(l.closed, unread, config)
	default:
		return unread
	}
	return nil
}

func (g *Grants) anyOpen() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return len(g.open) > 0
}

// serveGranted returns when a connection that began with a token has ended.
func (l *Listener) serveGranted(ctx context.Context, c *Conn, token string) {
	err := l.cfg.Grants.redeem(grantKey{c.Peer(), token}, c, func() {
		_, _ = io.WriteString(c, "\n") // the buffer is empty, and the next write fails too
	})
	if err != nil {
		l.refuse(c, err)
		return
	}
	<-ctx.Done()
}
