package cluster

import (
	"errors"
	"net"
	"sync"

	"github.com/moby/swarmkit/v2/manager"
	swarmalloc "github.com/moby/swarmkit/v2/manager/allocator"
	"github.com/moby/swarmkit/v2/manager/keymanager"
	"github.com/moby/swarmkit/v2/manager/orchestrator/replicated"
	"github.com/moby/swarmkit/v2/manager/orchestrator/restart"
	"github.com/moby/swarmkit/v2/manager/state/raft"
	"google.golang.org/grpc"

	"github.com/ovnd/ovnd/internal/unexported"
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
	// allocator, keyManager and orchestrator point to those of the leader, which guard guards.
	allocator    **swarmalloc.Allocator
	keyManager   **keymanager.KeyManager
	orchestrator **replicated.Orchestrator
	guard        *sync.Mutex
}

// fieldsOf reads the fields of a *manager.Manager. The error names those that SwarmKit has changed.
// It depends only on the type, and [New] has checked that.
func fieldsOf(m any) (f managerFields, err error) {
	err = errors.Join(
		unexported.Read(&f.raft, m, "raftNode"),
		unexported.Read(&f.server, m, "server"),
		unexported.Read(&f.remoteListener, m, "remoteListener"),
		unexported.Locate(&f.allocator, m, "allocator"),
		unexported.Locate(&f.keyManager, m, "keyManager"),
		unexported.Locate(&f.orchestrator, m, "replicatedOrchestrator"),
		unexported.Locate(&f.guard, m, "mu"),
	)
	return f, err
}

// A ballot mirrors the taskBallot of SwarmKit's allocator.
type ballot struct {
	sync.Mutex
	voters []string            //nolint:unused // SwarmKit reads it
	votes  map[string][]string // by task ID
}

func ballotOf(a *swarmalloc.Allocator) (b *ballot, err error) {
	err = unexported.Read(&b, a, "taskBallot")
	return b, err
}

// forgetVotes frees the record that a leader's allocator keeps of every task that it has ever seen. It has one
// voter, so each vote has decided at once.
func forgetVotes(m *manager.Manager) {
	f, _ := fieldsOf(m)
	if !f.guard.TryLock() { // the manager is starting or stopping
		return
	}
	defer f.guard.Unlock()
	if *f.allocator == nil {
		return
	}
	if b, err := ballotOf(*f.allocator); err == nil {
		b.Lock()
		defer b.Unlock()
		clear(b.votes)
	}
}

// stopKeyManager ends the rotations of SwarmKit's key manager, if it has made the swarm's first keys: see keys.go.
func stopKeyManager(m *manager.Manager) {
	f, _ := fieldsOf(m)
	if !f.guard.TryLock() {
		return
	}
	defer f.guard.Unlock()
	if *f.keyManager != nil {
		_ = (*f.keyManager).Stop() // it has not started yet
	}
}

// restartSupervisor returns the restart supervisor of a leader's replicated services.
func restartSupervisor(m *manager.Manager) (*restart.Supervisor, error) {
	f, _ := fieldsOf(m)
	if !f.guard.TryLock() { // a leader that steps down holds it while it waits for its sessions
		return nil, raft.ErrLostLeadership
	}
	defer f.guard.Unlock()
	if *f.orchestrator == nil {
		return nil, raft.ErrLostLeadership
	}
	return supervisorOf(*f.orchestrator)
}

func supervisorOf(o *replicated.Orchestrator) (s *restart.Supervisor, err error) {
	err = unexported.Read(&s, o, "restarts")
	return s, err
}

// remoteServer returns the gRPC server of a manager's remote API, or nil until it has its services.
func remoteServer(m *manager.Manager) *grpc.Server {
	f, _ := fieldsOf(m)
	if len(f.remoteListener) > 0 {
		return nil
	}
	return f.server
}

// manager returns the local manager, or nil.
func (l *localNode) manager() *manager.Manager {
	r, _ := l.current()
	st := r.snapshot()
	if st.node == nil || st.conn == nil {
		return nil
	}
	return st.node.Manager()
}

// raftNode returns the raft node of the local manager, or nil.
func (l *localNode) raftNode() *raft.Node {
	m := l.manager()
	if m == nil {
		return nil
	}
	f, _ := fieldsOf(m)
	return f.raft
}
