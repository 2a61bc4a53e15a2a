package access

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"net"
	"sync"
	"time"

	"github.com/ovnd/ovnd/internal/policy"
	"github.com/ovnd/ovnd/internal/tcp/liveness"
	"github.com/ovnd/ovnd/internal/tcp/serving"
	"github.com/ovnd/ovnd/internal/wakeup"
)

// Protocol is the ALPN name of the connections for [Feed.Accept]. After the handshake the manager sends lines
// of JSON, each a [policy.Change], and the node nothing.
const Protocol = "ovnd-policy/1"

const (
	// heartbeat is the longest time between two messages. A node sends nothing that could stay unacknowledged, so it
	// takes a connection for dead after silenceLimit.
	heartbeat    = 5 * time.Second
	silenceLimit = heartbeat + liveness.Timeout
	// messageTimeout limits a handshake, and the transfer of the whole state.
	messageTimeout = 12 * time.Second
	// Handshakes at the same time: in all, and from one address.
	maxHandshakes       = 256
	maxHandshakesOfAddr = 64
)

var errNoStore = errors.New("this node is not a manager, or has no leader")

// A Store is a manager's copy of the swarm's store: *cluster.Cluster, which documents the methods.
type Store interface {
	FollowPolicy(ctx context.Context, report func(*policy.Change))
	StoreVersion() (index uint64, leader, ok bool)
}

// A Feed sends the policy to nodes while this one is a manager. All methods are safe for concurrent use.
type Feed struct {
	store      Store
	tls        func() (*tls.Config, error)
	removed    func(nodeID string) bool
	handshakes serving.Gate
	ctx        context.Context // ends with Run
	stop       context.CancelFunc

	mu        sync.Mutex
	state     *policy.State // nil: this node has no store
	available chan struct{} // closed when state is no longer nil
	readers   map[string]*reader
}

// A reader is a node that follows the feed. Changes add up while it is slow.
type reader struct {
	end     context.CancelFunc
	wake    chan struct{}
	pending policy.Change // guarded by Feed.mu
}

// NewFeed returns a feed that serves nothing before Run. config is for both ends of a connection between
// nodes, and removed reports whether a node was removed from the swarm.
func NewFeed(store Store, config func() (*tls.Config, error), removed func(nodeID string) bool) *Feed {
	f := &Feed{store: store, tls: config, removed: removed, available: make(chan struct{}), readers: make(map[string]*reader)}
	f.ctx, f.stop = context.WithCancel(context.Background())
	return f
}

// Run follows the store until ctx ends.
func (f *Feed) Run(ctx context.Context) {
	defer f.stop()
	f.store.FollowPolicy(ctx, f.report)
}

// report passes a change on. nil means that the store is gone.
func (f *Feed) report(c *policy.Change) {
	f.mu.Lock()
	defer f.mu.Unlock()
	switch {
	case c == nil:
		f.loseStoreLocked()
		return
	case f.state == nil:
		close(f.available)
		fallthrough
	case c.Reset:
		f.state = new(policy.State)
	}
	f.state.Apply(c.State)
	for _, r := range f.readers {
		if c.Reset {
			r.pending = policy.Change{Reset: true}
		}
		r.pending.Merge(c.State)
		wakeup.Signal(r.wake)
	}
}

func (f *Feed) loseStoreLocked() {
	if f.state != nil {
		f.state, f.available = nil, make(chan struct{})
	}
	for _, r := range f.readers {
		r.end()
	}
}

// Available returns a channel that is closed while this node has a store.
func (f *Feed) Available() <-chan struct{} {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.available
}

// Accept takes a node's connection to the manager's port. It returns when the connection has ended.
func (f *Feed) Accept(conn net.Conn) {
	defer conn.Close()
	defer context.AfterFunc(f.ctx, func() { _ = conn.Close() })()
	liveness.Watch(conn)
	secure, err := f.handshake(conn)
	if err != nil {
		return
	}
	nodeID := secure.ConnectionState().PeerCertificates[0].Subject.CommonName
	lines := json.NewEncoder(secure)
	_ = f.serve(f.ctx, nodeID, func(c *policy.Change) error { // the node tries another manager
		_ = conn.SetWriteDeadline(time.Now().Add(messageTimeout))
		return lines.Encode(c)
	})
}

func (f *Feed) handshake(conn net.Conn) (*tls.Conn, error) {
	config, err := f.tls()
	if err != nil {
		return nil, err
	}
	config.NextProtos, config.SessionTicketsDisabled = []string{Protocol}, true
	f.handshakes.Enter(conn, maxHandshakes, maxHandshakesOfAddr)
	defer f.handshakes.Leave(conn)
	ctx, cancel := context.WithTimeout(f.ctx, messageTimeout)
	defer cancel()
	secure := tls.Server(conn, config)
	return secure, secure.HandshakeContext(ctx)
}

// serve sends a node the state and its changes, until that fails or this manager may be outdated.
func (f *Feed) serve(ctx context.Context, nodeID string, send func(*policy.Change) error) error {
	ctx, end := context.WithCancel(ctx)
	defer end()
	r := &reader{end: end, wake: make(chan struct{}, 1)}
	if !f.add(nodeID, r) {
		return errNoStore
	}
	defer f.remove(nodeID, r)
	beat := wakeup.NewAlignedTicker(heartbeat)
	defer beat.Stop()
	for !f.removed(nodeID) {
		version, leader, ok := f.store.StoreVersion()
		if !ok {
			return errNoStore
		}
		c := f.take(r)
		c.Version, c.Leader = version, leader
		if err := send(&c); err != nil {
			return err
		}
		select {
		case <-r.wake:
		case <-beat.C:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// add registers a reader in place of the node's earlier one. It returns false without a store.
func (f *Feed) add(nodeID string, r *reader) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.state == nil {
		return false
	}
	if old := f.readers[nodeID]; old != nil {
		old.end()
	}
	r.pending = policy.Change{Reset: true, State: f.state.Clone()}
	f.readers[nodeID] = r
	return true
}

func (f *Feed) remove(nodeID string, r *reader) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.readers[nodeID] == r {
		delete(f.readers, nodeID)
	}
}

func (f *Feed) take(r *reader) policy.Change {
	f.mu.Lock()
	defer f.mu.Unlock()
	c := r.pending
	r.pending = policy.Change{}
	return c
}
