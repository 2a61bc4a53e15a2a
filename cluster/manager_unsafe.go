package cluster

import (
	"errors"
	"net"

	"github.com/moby/swarmkit/v2/manager"
	"github.com/moby/swarmkit/v2/manager/state/raft"
	"google.golang.org/grpc"

	"github.com/ovnd/ovnd/internal/private"
)

// managerFields are unexported fields of SwarmKit's manager. None changes after manager.New.
type managerFields struct {
	// raft has the swarm's store. SwarmKit's API can neither change a task nor read the whole
	// store at one instant.
	raft *raft.Node
	// server serves the remote API. The manager takes its own listener from remoteListener when it
	// has registered its services.
	server         *grpc.Server
	remoteListener chan net.Listener
}

// fieldsOf reads the fields of a *manager.Manager. The error names those that SwarmKit has changed.
// It depends only on the type, and [New] has checked that.
func fieldsOf(m any) (f managerFields, err error) {
	err = errors.Join(
		private.Read(&f.raft, m, "raftNode"),
		private.Read(&f.server, m, "server"),
		private.Read(&f.remoteListener, m, "remoteListener"),
	)
	return f, err
}

// remoteServer returns the gRPC server of a manager's remote API, or nil until it has its services.
func remoteServer(m *manager.Manager) *grpc.Server {
	f, _ := fieldsOf(m)
	if len(f.remoteListener) > 0 {
		return nil
	}
	return f.server
}

// raftNode returns the raft node of the local manager, or nil.
func (l *localNode) raftNode() *raft.Node {
	r, _ := l.current()
	st := r.snapshot()
	if st.node == nil || st.conn == nil {
		return nil
	}
	m := st.node.Manager()
	if m == nil {
		return nil
	}
	f, _ := fieldsOf(m)
	return f.raft
}
