package cluster

import (
	"context"
	"net"
	"sync/atomic"
	"time"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/disk/reserve"
	"github.com/ovnd/ovnd/internal/host/netmon"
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
	err := netmon.Watch(ctx, netmon.Now(), func() {
		if conn := l.session.Load(); conn != nil && conn.isStale(ctx) {
			l.log.Debug("reconnecting to the managers: the network has changed", "former", conn.local)
			_ = conn.Close() // it fails if the agent has closed it already
		}
	})
	if err != nil {
		l.log.Warn("cannot watch this machine's network: after a change, the node takes longer to reconnect to the managers", "error", err)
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
	// Another network may use the same addresses. Any answer proves the connection, a refusal too.
	probe, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	_, err := swarmapi.NewHealthClient(c.ClientConn).Check(probe, &swarmapi.HealthCheckRequest{})
	return status.Code(err) == codes.DeadlineExceeded
}

/* The agent's session and a full disk

The agent records its assignments in a database. If that fails it runs the new tasks, but never reports their
states. So they wait, and when there is room the agent gets a new session, which begins with all assignments. */

// agentSpace is the free space in bytes at which the agent tries its database again.
const agentSpace = 1 << 20

// An assignmentStream brings the assignments of one session to the agent.
type assignmentStream struct {
	grpc.ClientStream
	cancel   context.CancelFunc // ends the session
	received bool               // RecvMsg has been called
	table    assignmentTable

	failed    atomic.Bool // the agent could not record some of these assignments
	repairing atomic.Bool // it could not in an earlier session, and has not got all of them again yet
}

// RecvMsg implements [grpc.ClientStream]. The agent calls it again when it has taken a message.
func (s *assignmentStream) RecvMsg(m any) error {
	if s.received {
		s.repairing.Store(false)
	}
	s.received = true
	err := s.ClientStream.RecvMsg(m)
	if err != nil {
		s.cancel()
	} else if assignments, ok := m.(*swarmapi.AssignmentsMessage); ok {
		s.table.apply(assignments)
	}
	return err
}

// incomplete reports whether the agent's database may lack tasks. s may be nil.
func (s *assignmentStream) incomplete() bool {
	if s == nil {
		return false
	}
	return s.failed.Load() || s.repairing.Load()
}

// followAssignments returns the stream for the agent to use in a new session.
func (c *Cluster) followAssignments(stream grpc.ClientStream, cancel context.CancelFunc) grpc.ClientStream {
	s := &assignmentStream{ClientStream: stream, cancel: cancel}
	s.repairing.Store(c.tasks.assignments.Load().incomplete())
	c.tasks.assignments.Store(s)
	return s
}

// assignmentsFailed ends the agent's session as soon as the disk has room.
func (c *Cluster) assignmentsFailed() {
	s := c.tasks.assignments.Load()
	if s == nil || s.failed.Swap(true) {
		return
	}
	go func() {
		defer s.cancel()
		for backoff.Sleep(s.Context(), roomInterval) {
			if reserve.Check(c.cfg.StateDir, agentSpace) == nil {
				return
			}
		}
	}()
}
