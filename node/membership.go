package node

import (
	"context"
	"errors"
	"net/netip"
	"sync"
	"time"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/internal/cluster"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/wakeup"
	"github.com/ovnd/ovnd/node/internal/overlay"
	"github.com/ovnd/ovnd/node/internal/subsystem"
	"github.com/ovnd/ovnd/node/internal/workload"
)

// swarmHooks receives the swarm's decisions and passes them to the goroutine that runs
// the node's membership. It implements cluster.Hooks, and never blocks.
type swarmHooks struct {
	joined  chan struct{} // closed when the first membership runs, or when the node stays outside of any swarm
	changed chan struct{} // has an element if pending has changed

	membership func() *overlay.Membership // returns nil outside a swarm

	mu      sync.Mutex
	pending swarmChanges
}

// swarmChanges are the swarm's latest decisions, and the events since the last take.
type swarmChanges struct {
	overlay.Decisions
	left    bool         // the node has left its swarm
	orphans []string     // task IDs of attachments that an earlier run has made
	removed []string     // task IDs of attachments that the swarm took away
	docker  []netip.Addr // of Docker nodes that a user has removed
}

func newSwarmHooks(membership func() *overlay.Membership) *swarmHooks {
	return &swarmHooks{joined: make(chan struct{}), changed: make(chan struct{}, 1), membership: membership}
}

func (h *swarmHooks) update(f func(*swarmChanges)) {
	h.mu.Lock()
	f(&h.pending)
	h.mu.Unlock()
	wakeup.Signal(h.changed)
}

// Keys implements cluster.Hooks.
func (h *swarmHooks) Keys(keys []cluster.Key) { h.update(func(c *swarmChanges) { c.Keys = keys }) }

// NodeConfigured implements cluster.Hooks.
func (h *swarmHooks) NodeConfigured(state cluster.NodeState) {
	h.update(func(c *swarmChanges) { c.State = &state })
}

// AttachmentAssigned implements cluster.Hooks. Only attachments of an earlier run
// matter here: AttachNetwork returns the new ones.
func (h *swarmHooks) AttachmentAssigned(a model.Attachment) {
	if a.Restored {
		h.update(func(c *swarmChanges) { c.orphans = append(c.orphans, a.TaskID) })
	}
}

// AttachmentRemoved implements cluster.Hooks.
func (h *swarmHooks) AttachmentRemoved(taskID string) {
	h.update(func(c *swarmChanges) { c.removed = append(c.removed, taskID) })
}

// Left implements cluster.Hooks.
func (h *swarmHooks) Left() {
	h.update(func(c *swarmChanges) { c.left, c.Decisions = true, overlay.Decisions{} })
}

// CredentialsChanged implements cluster.TrustHooks.
func (h *swarmHooks) CredentialsChanged(cred crypto.Credentials) {
	h.update(func(c *swarmChanges) { c.Credentials = &cred })
}

// NodesRemoved implements cluster.TrustHooks.
func (h *swarmHooks) NodesRemoved(nodes map[string]time.Time) {
	h.update(func(c *swarmChanges) { c.Removed = nodes })
}

// DockerNodeRemoved implements cluster.TrustHooks.
func (h *swarmHooks) DockerNodeRemoved(addr netip.Addr) {
	h.update(func(c *swarmChanges) { c.docker = append(c.docker, addr) })
}

// ServicesChanged implements cluster.ServiceHooks.
func (h *swarmHooks) ServicesChanged(list []cluster.ServiceNames) {
	h.update(func(c *swarmChanges) { c.Services = &list })
}

// TasksEnded implements cluster.ServiceHooks.
func (h *swarmHooks) TasksEnded(ids []string) { h.update(func(c *swarmChanges) { c.EndedTasks = ids }) }

// take returns the latest decisions, and resets the events.
func (h *swarmHooks) take() swarmChanges {
	h.mu.Lock()
	defer h.mu.Unlock()
	c := h.pending
	h.pending = swarmChanges{Decisions: c.Decisions}
	return c
}

// runMembership starts a membership when the node is in a swarm and stops it when the
// node leaves. Nothing else starts or stops memberships.
func (n *Node) runMembership(ctx context.Context) error {
	defer close(n.membershipOver)
	ready := n.cluster.Ready()
	inSwarm := false
	var orphans []string // received before there was a membership
	for {
		var ended <-chan struct{}
		if m := n.current(); m != nil {
			ended = m.Ended()
		}
		select {
		case <-ctx.Done():
			return n.endMembership()
		case <-ended:
			return n.endMembership()
		case <-ready:
			ready, inSwarm = nil, n.cluster.Status() != string(swarm.LocalNodeStateInactive)
			if !inSwarm { // it has left its last one
				n.swarm.markJoined()
			}
		case <-n.swarm.changed:
		}
		change := n.swarm.take()
		orphans = append(orphans, change.orphans...)
		if change.left {
			orphans = nil
			ready, inSwarm = nil, false // the next swarm configures the node
			if err := errors.Join(n.retireMembership(), n.forgetSwarm()); err != nil {
				n.log.Warn("cannot clean up after leaving the swarm", "error", err)
			}
		}
		if m := n.current(); m != nil && !m.HasCurrentAddrs() {
			if err := n.retireMembership(); err != nil {
				n.log.Warn("cannot stop the data path at the old address", "error", err)
			}
		}
		inSwarm = inSwarm || change.State != nil
		if inSwarm && n.current() == nil {
			if err := n.beginMembership(ctx); err != nil {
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
	return errors.Join(n.tasks.ForgetSwarm(), n.overlay.ForgetSwarm())
}

func (n *Node) current() *overlay.Membership {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.membership
}

func (n *Node) setMembership(m *overlay.Membership) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.membership = m
	close(n.membershipChanged)
	n.membershipChanged = make(chan struct{})
}

// waitMembership waits until the node has a membership at its current addresses (want), or
// has none.
func (n *Node) waitMembership(want bool) error {
	for {
		n.mu.Lock()
		m, changed := n.membership, n.membershipChanged
		n.mu.Unlock()
		joined := want && m != nil && m.HasCurrentAddrs()
		left := !want && m == nil
		if joined || left {
			return nil
		}
		select {
		case <-changed:
		case <-n.membershipOver:
			return cerrdefs.ErrUnavailable.WithMessage("the node is stopping because it cannot join the swarm's networks: see its log")
		}
	}
}

func (n *Node) beginMembership(ctx context.Context) error {
	if err := n.stopRetired(); err != nil {
		n.log.Warn("cannot stop the data path of the last swarm", "error", err)
	}
	m, err := n.overlay.StartMembership(ctx, host{n}, n.tasks.UsesBridge())
	if err != nil {
		return err
	}
	serveImages := n.images.Share(m)
	n.sharing = subsystem.Start(ctx, "ports for other nodes", func(ctx context.Context) error {
		var serving sync.WaitGroup
		defer serving.Wait()
		serving.Go(func() { n.serveChannel(ctx, m) })
		return serveImages(ctx)
	})
	n.guests = n.startGateway(ctx, m)
	n.proxies.Join(m)
	n.tasks.Join(m, n.containers.Adopt)
	n.setMembership(m) // last: calls that wait for it may start tasks at once
	n.swarm.markJoined()
	return nil
}

// markJoined lets waitStarted return. Only runMembership calls it, also through beginMembership.
func (h *swarmHooks) markJoined() {
	if !wakeup.Closed(h.joined) {
		close(h.joined)
	}
}

// endMembership stops everything that depends on the swarm. The sandbox server tells the
// sandboxes' processes to end.
func (n *Node) endMembership() error {
	n.tasks.Leave()
	return errors.Join(n.retireMembership(), n.stopRetired())
}

// retireMembership ends the membership, except for containers that need no swarm. They stay
// on its switch until the next membership begins.
func (n *Node) retireMembership() error {
	m := n.current()
	if m == nil {
		return nil
	}
	err := n.guests.Stop(apiTimeout)
	kept := n.tasks.LeaveSwarm()
	n.proxies.Leave()
	n.setMembership(nil)
	err = errors.Join(err, n.sharing.Stop(apiTimeout))
	if !kept {
		return errors.Join(err, m.Stop())
	}
	n.retired = m
	return errors.Join(err, m.Retire())
}

// stopRetired stops the switch of the last membership, if it still runs.
func (n *Node) stopRetired() error {
	m := n.retired
	if m == nil {
		return nil
	}
	n.retired = nil
	n.tasks.Unplug()
	return m.Stop()
}

// applyChanges applies the swarm's decisions to the membership.
func (n *Node) applyChanges(ctx context.Context, m *overlay.Membership, change swarmChanges) error {
	m.RevokeDockerNodes(change.docker)
	m.Apply(change.Decisions)
	if n.cluster.HasWorkerRole() {
		n.proxies.CloseLeased()
	}
	for _, taskID := range change.orphans {
		n.adopt(ctx, taskID)
	}
	for _, taskID := range change.removed {
		if !n.proxies.Lost(taskID) && m.LoseLease(taskID) == "" {
			n.tasks.Lost(taskID)
		}
	}
	return m.SetGossipKeys(change.Keys)
}

// adopt releases an address of an earlier run unless a sandbox claims it in time.
func (n *Node) adopt(ctx context.Context, taskID string) {
	time.AfterFunc(workload.ReconnectTimeout, func() {
		if n.tasks.Owns(taskID) || n.proxies.Owns(taskID) || ctx.Err() != nil {
			return
		}
		if err := n.overlay.ReleaseAddress(taskID); err != nil {
			n.log.Info("address not released yet", "task", taskID, "error", err)
		}
	})
}
