package swarmkithooks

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
	raft   *raft.Node
	server *grpc.Server
	// The manager takes its own listener from remoteListener when it has registered its services.
	remoteListener chan net.Listener
	// These point to the manager's fields, which are nil until it leads. guard guards them.
	allocator    **swarmalloc.Allocator
	keyManager   **keymanager.KeyManager
	orchestrator **replicated.Orchestrator
	guard        *sync.Mutex
}

// fieldsOf reads the fields of a *manager.Manager. The error names those that SwarmKit has changed.
// That depends only on the type, so callers that come after [Check] ignore it.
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

// Check returns an error if this version of SwarmKit's manager lacks a field that this package reads.
func Check() error {
	_, err := fieldsOf(new(manager.Manager))
	return err
}

// RaftNode returns a manager's raft node, which has the swarm's store. SwarmKit's API can neither change a task nor read
// the whole store at one instant.
func RaftNode(m *manager.Manager) *raft.Node {
	f, _ := fieldsOf(m)
	return f.raft
}

// A ballot mirrors the taskBallot of SwarmKit's allocator.
type ballot struct {
	sync.Mutex
	voters []string            // only SwarmKit reads it
	votes  map[string][]string // by task ID
}

func ballotOf(a *swarmalloc.Allocator) (b *ballot, err error) {
	err = unexported.Read(&b, a, "taskBallot")
	return b, err
}

// ForgetVotes frees the votes of a leader's allocator, which keeps one for every task that it has ever seen. The
// allocator has one voter, so it never needs a vote again.
func ForgetVotes(m *manager.Manager) {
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

// StopKeyManager ends the rotations of SwarmKit's key manager, if it has made the swarm's first keys. The key manager
// cannot be asked for a rotation, and would overwrite one of ours with its own copy of the keys.
func StopKeyManager(m *manager.Manager) {
	f, _ := fieldsOf(m)
	if !f.guard.TryLock() {
		return
	}
	defer f.guard.Unlock()
	if *f.keyManager != nil {
		_ = (*f.keyManager).Stop() // it has not started yet
	}
}

// RestartSupervisor returns the restart supervisor of a leader's replicated services. Only the supervisor knows how often
// a slot has restarted, and it counts the outage of a node against max-attempts.
func RestartSupervisor(m *manager.Manager) (*restart.Supervisor, error) {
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

// RemoteServer returns the gRPC server of a manager's remote API, or nil until it has its services. SwarmKit takes an
// address and no listener, so the swarm port could not serve other protocols too.
func RemoteServer(m *manager.Manager) *grpc.Server {
	f, _ := fieldsOf(m)
	if len(f.remoteListener) > 0 {
		return nil
	}
	return f.server
}
