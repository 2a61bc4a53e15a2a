package node

import (
	"context"
	"errors"
	"os"
	"sync"
	"time"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/cluster"
	"github.com/ovnd/ovnd/crypto"
)

// swarmHooks receives the swarm's decisions and passes them to the goroutine that runs
// the node's membership. It implements cluster.Hooks, cluster.TrustHooks and
// cluster.ServiceHooks, and never blocks.
type swarmHooks struct {
	settled chan struct{} // closed when the first member runs, or when the node stays outside of any swarm
	changed chan struct{} // has an element if a field below has changed

	mu      sync.Mutex
	keys    []cluster.Key
	state   *cluster.NodeState // nil: not configured yet, or left
	left    bool               // the node has left its swarm since the last take
	orphans []string           // task IDs of attachments that an earlier run has made
	removed []string           // task IDs of attachments that the swarm took away

	credentials *crypto.Credentials     // a new pointer for each change
	nodes       map[string]time.Time    // removed from the swarm
	services    *[]cluster.ServiceNames // a new pointer for each change
}

func newSwarmHooks() *swarmHooks {
	return &swarmHooks{settled: make(chan struct{}), changed: make(chan struct{}, 1)}
}

func (h *swarmHooks) update(f func()) {
	h.mu.Lock()
	f()
	h.mu.Unlock()
	select {
	case h.changed <- struct{}{}:
	default:
	}
}

// Keys implements cluster.Hooks.
func (h *swarmHooks) Keys(keys []cluster.Key) { h.update(func() { h.keys = keys }) }

// NodeConfigured implements cluster.Hooks.
func (h *swarmHooks) NodeConfigured(state cluster.NodeState) {
	h.update(func() { h.state = &state })
}

// AttachmentAssigned implements cluster.Hooks. Only attachments of an earlier run
// matter here: AttachNetwork returns the new ones.
func (h *swarmHooks) AttachmentAssigned(a cluster.Attachment) {
	if a.Restored {
		h.update(func() { h.orphans = append(h.orphans, a.TaskID) })
	}
}

// AttachmentRemoved implements cluster.Hooks.
func (h *swarmHooks) AttachmentRemoved(taskID string) {
	h.update(func() { h.removed = append(h.removed, taskID) })
}

// Left implements cluster.Hooks.
func (h *swarmHooks) Left() {
	h.update(func() { h.left, h.state, h.keys, h.credentials, h.nodes, h.services = true, nil, nil, nil, nil, nil })
}

// CredentialsChanged implements cluster.TrustHooks.
func (h *swarmHooks) CredentialsChanged(c crypto.Credentials) {
	h.update(func() { h.credentials = &c })
}

// NodesRemoved implements cluster.TrustHooks.
func (h *swarmHooks) NodesRemoved(nodes map[string]time.Time) {
	h.update(func() { h.nodes = nodes })
}

// ServicesChanged implements cluster.ServiceHooks.
func (h *swarmHooks) ServicesChanged(list []cluster.ServiceNames) {
	h.update(func() { h.services = &list })
}

// swarmChanges are the swarm's latest decisions.
type swarmChanges struct {
	keys             []cluster.Key
	state            *cluster.NodeState
	left             bool
	orphans, removed []string
	credentials      *crypto.Credentials
	nodes            map[string]time.Time
	services         *[]cluster.ServiceNames
}

// take returns the latest decisions, and resets those that are events.
func (h *swarmHooks) take() swarmChanges {
	h.mu.Lock()
	defer h.mu.Unlock()
	c := swarmChanges{
		keys: h.keys, state: h.state, left: h.left, orphans: h.orphans, removed: h.removed,
		credentials: h.credentials, nodes: h.nodes, services: h.services,
	}
	h.left, h.orphans, h.removed = false, nil, nil
	return c
}

// runMembership starts a member when the node is in a swarm and stops it when the
// node leaves. Nothing else starts or stops members.
func (n *Node) runMembership(ctx context.Context) error {
	defer close(n.memberless)
	ready := n.cluster.Ready()
	inSwarm := false
	var orphans []string // received before there was a member
	for {
		var ended chan struct{}
		if m := n.current(); m != nil {
			ended = m.ended
		}
		select {
		case <-ctx.Done():
			return n.endMember()
		case <-ended:
			return n.endMember()
		case <-ready:
			ready, inSwarm = nil, n.cluster.Status() != string(swarm.LocalNodeStateInactive)
			if !inSwarm { // it has left its last one
				n.swarm.settle()
			}
		case <-n.swarm.changed:
		}
		change := n.swarm.take()
		orphans = append(orphans, change.orphans...)
		if change.left {
			orphans = nil
			ready, inSwarm = nil, false // the next swarm configures the node
			if err := errors.Join(n.endMember(), n.forgetSwarm()); err != nil {
				n.log.Warn("cannot clean up after leaving the swarm", "error", err)
			}
		}
		if m := n.current(); m != nil && !n.hasCurrentAddrs(m) {
			if err := n.endMember(); err != nil {
				n.log.Warn("cannot stop the data path at the old address", "error", err)
			}
		}
		inSwarm = inSwarm || change.state != nil
		if inSwarm && n.current() == nil {
			if err := n.beginMember(ctx); err != nil {
				return err
			}
		}
		if m := n.current(); m != nil {
			change.orphans, orphans = orphans, nil
			if err := n.applyChanges(ctx, m, change); err != nil {
				return err
			}
		}
	}
}

// forgetSwarm removes the state of a swarm that the node has left, including the
// records of sandboxes that an earlier run left on its networks.
func (n *Node) forgetSwarm() error {
	return errors.Join(n.sandboxes.disown(), os.RemoveAll(n.gossipDir()))
}

func (n *Node) current() *member {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.member
}

func (n *Node) setMember(m *member) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.member = m
	close(n.memberChanged)
	n.memberChanged = make(chan struct{})
}

// waitMember waits until the node has a member at its current addresses (want), or
// has none.
func (n *Node) waitMember(want bool) error {
	for {
		n.mu.Lock()
		m, changed := n.member, n.memberChanged
		n.mu.Unlock()
		if want && m != nil && n.hasCurrentAddrs(m) || !want && m == nil {
			return nil
		}
		select {
		case <-changed:
		case <-n.memberless:
			return cerrdefs.ErrUnavailable.WithMessage("the node is stopping because it cannot join the swarm's networks: see its log")
		}
	}
}

func (n *Node) beginMember(ctx context.Context) error {
	m, err := n.startMember(ctx)
	if err != nil {
		return err
	}
	n.setMember(m)
	n.sandboxes.join(m)
	n.swarm.settle()
	return nil
}

// settle lets waitStarted return. Only runMembership calls it, also through beginMember.
func (h *swarmHooks) settle() {
	select {
	case <-h.settled:
	default:
		close(h.settled)
	}
}

// endMember stops everything that depends on the swarm. The sandbox server tells the
// sandboxes' processes to end.
func (n *Node) endMember() error {
	m := n.current()
	if m == nil {
		return nil
	}
	n.sandboxes.leave(n.sandboxd)
	n.endpoints.closeAll()
	n.proxies.closeTasks()
	n.setMember(nil)
	return m.stop()
}

// applyChanges applies the swarm's decisions to the member.
func (n *Node) applyChanges(ctx context.Context, m *member, change swarmChanges) error {
	if len(change.keys) > 0 {
		m.sealing.setKeys(change.keys)
	}
	m.sealing.renewCredentials(change.credentials)
	m.sealing.setRemoved(change.nodes)
	m.disc.Join(n.cluster.Remotes())
	m.traverse.setManagers(n.cluster.Remotes())
	if err := m.publishServices(change.services); err != nil {
		n.log.Warn("other nodes may send queries for services without tasks to outside name servers", "error", err)
	}
	if change.state != nil {
		m.networks.setLoadBalancers(change.state.LoadBalancers)
	}
	for _, taskID := range change.orphans {
		n.adopt(ctx, taskID)
	}
	for _, taskID := range change.removed {
		if !n.endpoints.lost(taskID) {
			n.sandboxes.lost(taskID, n.sandboxd)
		}
	}
	if len(change.keys) > 0 {
		return m.disc.SetKeys(gossipKeys(change.keys)) // last: it waits for the disk
	}
	return nil
}

// adopt releases an address of an earlier run unless a sandbox claims it in time.
func (n *Node) adopt(ctx context.Context, taskID string) {
	time.AfterFunc(reconnectTimeout, func() {
		_, owned := n.sandboxes.owner(taskID)
		if owned || n.endpoints.owner(taskID) != nil || ctx.Err() != nil {
			return
		}
		if err := n.sandboxes.releaseAddress(taskID); err != nil {
			n.log.Info("address not released yet", "task", taskID, "error", err)
		}
	})
}
