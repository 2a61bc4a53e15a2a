package cluster

import (
	"context"
	"net"
	"time"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"github.com/ovnd/ovnd/internal/netutil/netmon"
)

/* The agent's session and network changes

A worker that roams keeps its process when the machine changes its network. SwarmKit's agent would
stay on the dead connection until a heartbeat fails, so this file closes it. The agent then opens
another session. SwarmKit's other connections need no help: each request to the CA has a new one, the
control API is a Unix socket, and a manager restarts when it moves. */

// probeTimeout is how long a manager may take to answer after a network change.
const probeTimeout = time.Second

// A sessionConn is the TCP connection of the agent's session.
type sessionConn struct {
	*grpc.ClientConn
	local, remote *net.TCPAddr
}

// sessionOpened records a new session of the agent, given one of its streams.
func (l *localNode) sessionOpened(cc *grpc.ClientConn, stream grpc.ClientStream) {
	var conn *sessionConn // nil: the Unix socket of this node's manager
	if p, ok := peer.FromContext(stream.Context()); ok && p.Addr.Network() == "tcp" {
		conn = &sessionConn{ClientConn: cc, local: p.LocalAddr.(*net.TCPAddr), remote: p.Addr.(*net.TCPAddr)}
	}
	l.session.Store(conn)
	l.setSessionError(nil)
}

// watchNetwork ends the agent's session when a network change has broken it, until ctx ends.
func (l *localNode) watchNetwork(ctx context.Context) {
	err := netmon.Watch(ctx, func() {
		if conn := l.session.Load(); conn != nil && conn.isStale(ctx) {
			l.log.Debug("reconnecting to the managers: the network has changed", "former", conn.local)
			_ = conn.Close() // it fails if the agent has closed it already
		}
	})
	if err != nil {
		l.log.Warn("the session with the managers follows network changes late", "error", err)
	}
}

// isStale reports whether a new connection would do better than c.
func (c *sessionConn) isStale(ctx context.Context) bool {
	if _, err := netmon.AddrTowards(c.remote.String()); err != nil {
		return false // the link may return, and failed attempts would increase the agent's backoff
	}
	if !netmon.IsLocal(c.local.AddrPort().Addr().Unmap()) {
		return true
	}
	// Another network may use the same addresses, and the address of a proxy's tunnel never changes.
	// Any answer proves the connection, a refusal too.
	probe, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	_, err := swarmapi.NewHealthClient(c.ClientConn).Check(probe, &swarmapi.HealthCheckRequest{})
	return status.Code(err) == codes.DeadlineExceeded
}
