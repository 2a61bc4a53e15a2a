package cluster

import (
	"context"
	"errors"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/manager"
	"github.com/moby/swarmkit/v2/manager/state/raft"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/internal/cluster/swarmkithooks"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/tcp/serving"
)

// A localNode is this node in its swarm: its SwarmKit node, what the managers allocated
// to it, and the connection to them. The parts of a Cluster share it.
type localNode struct {
	cfg   Config
	log   *slog.Logger
	state *stateDir

	// The arguments of New.
	host       Host
	hooks      Hooks
	taskRunner TaskRunner
	finder     model.VolumeFinder
	copier     model.VolumeCopier

	behindEntry atomic.Pointer[netip.Addr]  // see EntryLeadsTo
	awaited     atomic.Pointer[string]      // see AwaitedAddr
	raftFailure atomic.Pointer[raftFailure] // nil: none
	session     atomic.Pointer[sessionConn] // of the agent's latest session; nil: none, or a local one
	disk        diskReporter
	renewals    serving.Gate // limits the connections of renewProtocol
	heartbeats  sync.Map     // has the IDs of the nodes that have sent one since this leader last rotated the keys

	// keyChange is held while a request changes or fetches the unlock key.
	keyChange sync.Mutex
	// trust is held during calls of TrustHooks and ServiceHooks.
	trust sync.Mutex
	// scaling is held while a scale-down needs its placeholders, and while they are deleted.
	scaling sync.Mutex

	mu        sync.RWMutex
	runner    *runner // nil: in no swarm
	nodeState NodeState
	changed   chan struct{}   // closed and replaced when runner, its connection or nodeState changes
	askedCtx  context.Context // of Run's caller; nil before Run
	runCtx    context.Context // ends after the shutdown that the end of askedCtx starts; nil before and after
}

// wakeLocked notifies all goroutines that wait for a change of runner, its connection
// or nodeState. The caller holds mu.
func (l *localNode) wakeLocked() {
	close(l.changed)
	l.changed = make(chan struct{})
}

func (l *localNode) wake() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.wakeLocked()
}

// current returns the runner, or nil outside a swarm, and a channel that is closed when
// the runner or its connection changes.
func (l *localNode) current() (*runner, <-chan struct{}) {
	l.mu.RLock()
	defer l.mu.RUnlock()
	return l.runner, l.changed
}

// NodeID returns this node's ID in the swarm, or "" outside one.
func (l *localNode) NodeID() string {
	r, _ := l.current()
	return r.nodeID()
}

// IsManager reports whether this node can read and change the swarm's state.
func (l *localNode) IsManager() bool {
	r, _ := l.current()
	return r.snapshot().control != nil
}

// Remotes returns the host:port addresses of the other managers.
func (l *localNode) Remotes() []string {
	r, _ := l.current()
	return r.remotes()
}

// KnowsManager reports whether a node is among the managers that the swarm has last named to this one.
func (l *localNode) KnowsManager(nodeID string) bool {
	r, _ := l.current()
	if r == nil {
		return false
	}
	node := r.snapshot().node
	return node != nil && slices.ContainsFunc(node.Remotes(), func(p swarmapi.Peer) bool { return p.NodeID == nodeID })
}

// Addrs returns the addresses that this node uses in its swarm. They are zero outside
// one.
func (l *localNode) Addrs() (listen, advertise netip.AddrPort, dataPath netip.Addr) {
	r, _ := l.current()
	if r == nil {
		return listen, advertise, dataPath
	}
	sc := r.config().bound()
	return sc.ListenAddr, sc.AdvertiseAddr, sc.DataPathAddr
}

// ChoseAddr reports whether the user chose the address that other nodes use.
func (l *localNode) ChoseAddr() bool {
	r, _ := l.current()
	return r != nil && r.snapshot().config.Fixed
}

// DataPathPort returns the swarm's UDP port of VXLAN.
func (l *localNode) DataPathPort() uint16 {
	l.mu.RLock()
	defer l.mu.RUnlock()
	if p := l.nodeState.DataPathPort; p != 0 {
		return p
	}
	return defaultDataPathPort
}

// whileMember calls f if this node is in a swarm. Leaving the swarm waits for f.
func (l *localNode) whileMember(f func()) {
	l.trust.Lock()
	defer l.trust.Unlock()
	if r, _ := l.current(); r != nil && r.membership.Err() == nil {
		f()
	}
}

// waitHooks waits for calls of whileMember that began before this node left its swarm.
func (l *localNode) waitHooks() {
	l.trust.Lock()
	defer l.trust.Unlock()
}

// Credentials returns this node's certificate and key from the state directory. SwarmKit
// renews them before they expire, and when the node's role or the swarm's root changes;
// [TrustHooks] report that.
func (l *localNode) Credentials() (crypto.Credentials, error) {
	if r, _ := l.current(); r == nil {
		return crypto.Credentials{}, errNoSwarm
	}
	kept, err := l.state.credentials()
	return kept.Credentials, err
}

// waitAttached waits until this node has its own address on each of the networks. Its
// tasks there need these addresses.
func (l *localNode) waitAttached(ctx context.Context, nets []model.TaskNetwork) error {
	ctx, cancel := context.WithTimeout(ctx, nodeAddrTimeout)
	defer cancel()
	for {
		missing, changed := l.missingNetwork(nets)
		if missing == "" {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return errors.New("node is missing network attachments, ip addresses may be exhausted: network " + missing + " has no address for this node")
		}
	}
}

// missingNetwork returns the name of a network on which this node has no address,
// and a channel that is closed when that may have changed.
func (l *localNode) missingNetwork(nets []model.TaskNetwork) (name string, changed <-chan struct{}) {
	l.mu.RLock()
	defer l.mu.RUnlock()
	own := make(map[string]bool, len(l.nodeState.LoadBalancers))
	for _, lb := range l.nodeState.LoadBalancers {
		own[lb.Network.ID] = true
	}
	for _, n := range nets {
		if !own[n.Network.ID] {
			return n.Network.Name, l.changed
		}
	}
	return "", nil
}

// controlClient returns the control API of the local manager, or Docker's error
// message if there is none.
func (l *localNode) controlClient() (swarmapi.ControlClient, error) {
	if err := l.RaftError(); err != nil {
		return nil, err
	}
	r, _ := l.current()
	st := r.snapshot()
	switch {
	case st.control != nil:
		return st.control, nil
	case st.node == nil:
		if errors.Is(st.err, errSwarmLocked) || errors.As(st.err, new(*certificateError)) {
			return nil, st.err
		}
		return nil, errNotInSwarm
	case st.node.Manager() != nil:
		return nil, errManagerNotReady
	}
	return nil, errWorker
}

// onManager calls f with the control API of the local manager and a context that
// ends after requestTimeout.
func onManager[T any](ctx context.Context, l *localNode, f func(context.Context, swarmapi.ControlClient) (T, error)) (T, error) {
	ctl, err := l.controlClient()
	if err != nil {
		var zero T
		return zero, err
	}
	explainLeader := l.leaderExplainer(ctx)
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	out, err := f(ctx, ctl)
	if err != nil && strings.Contains(err.Error(), "dial unix "+l.cfg.ControlSocket) {
		err = errManagerNotReady // the manager is starting, or the node was demoted
	}
	if err != nil && ctx.Err() == nil {
		err = l.explainRaftError(err)
	}
	return out, explainLeader(err)
}

// labelFilters parses the key=value terms of a label filter.
func labelFilters(terms []string) map[string]string {
	m := make(map[string]string, len(terms))
	for _, t := range terms {
		k, v, _ := strings.Cut(t, "=")
		m[k] = v
	}
	return m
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
	return swarmkithooks.RaftNode(m)
}
