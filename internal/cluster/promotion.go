package cluster

import (
	"context"
	"slices"
	"time"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/manager"
	swarmnode "github.com/moby/swarmkit/v2/node"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/cluster/swarmkithooks"
)

/* A promotion that overtakes a demotion

A demoted manager stops when raft removes it. SwarmKit then waits for a worker's certificate before it starts a manager
again. If the node is promoted before it has renewed, or was down meanwhile, that certificate never comes, and SwarmKit
waits until two timeouts have passed.

A new run of SwarmKit does not wait. So the node restarts SwarmKit as soon as the managers confirm the promotion. The
agent's copy of the node cannot confirm it, because that copy may be older than the demotion. */

const (
	// roleChangeWait is how long SwarmKit waits for the worker's certificate.
	roleChangeWait = 32 * time.Second
	// promotionPoll is the time between two checks for a promotion during that wait.
	promotionPoll = 500 * time.Millisecond
)

// followPromotions restarts a node that is promoted while SwarmKit waits for its demotion. It returns when ctx ends.
func (r *runner) followPromotions(ctx context.Context, node *swarmnode.Node) {
	var (
		last    *manager.Manager
		removed <-chan struct{} // of last; nil once that is handled
	)
	for ctx.Err() == nil {
		_, changed := r.c.current() // the runner connects to each manager that starts
		if m := node.Manager(); m != nil && m != last {
			last, removed = m, m.RemovedFromRaft()
		}
		select {
		case <-ctx.Done():
		case <-changed:
		case <-removed:
			if removed = nil; r.awaitStalledPromotion(ctx, node, last) {
				r.restartAsManager()
			}
		}
	}
}

func (r *runner) restartAsManager() {
	r.c.log.Info("this node was promoted during its demotion: restarting the swarm node")
	// The removed manager may still be stopping. It gives 8 s to this node's own requests, which wait for a leader in vain.
	if conn := r.snapshot().conn; conn != nil {
		_ = conn.Close() // SwarmKit may have closed it
	}
	r.restart()
}

// awaitStalledPromotion reports whether a node whose manager raft has removed is promoted, and still starts no manager.
// That has to hold at two checks, since an ordinary promotion also has its certificate a moment before its manager.
func (r *runner) awaitStalledPromotion(ctx context.Context, node *swarmnode.Node, removed *manager.Manager) bool {
	ctx, cancel := context.WithTimeout(ctx, roleChangeWait)
	defer cancel()
	for isPromoted := false; backoff.Sleep(ctx, promotionPoll); isPromoted = r.isPromoted(ctx) {
		switch m := node.Manager(); {
		case m == removed: // SwarmKit has not begun to stop it, and a restart would keep its raft log
		case m != nil:
			return false
		case isPromoted:
			return true
		}
	}
	return false
}

// isPromoted reports whether this node has a manager's certificate, and another manager confirms that role.
func (r *runner) isPromoted(ctx context.Context) bool {
	if r.c.state.isWorker() {
		return false
	}
	kept, err := r.c.state.credentials()
	return err == nil && slices.ContainsFunc(r.remotes(), func(addr string) bool {
		n, err := getNodeFrom(ctx, addr, kept.Credentials, r.nodeID())
		return err == nil && n.Role == swarmapi.NodeRoleManager && n.Spec.DesiredRole == swarmapi.NodeRoleManager
	})
}

// getNodeFrom reads a node from the manager at addr. It needs a manager's credentials.
func getNodeFrom(ctx context.Context, addr string, cred crypto.Credentials, nodeID string) (*swarmapi.Node, error) {
	ctx, cancel := context.WithTimeout(ctx, swarmkithooks.AgentTimeout)
	defer cancel()
	conn, err := dialWith(cred, addr)
	if err != nil {
		return nil, err
	}
	defer func() { _ = conn.Close() }() // it has only read
	found, err := swarmapi.NewControlClient(conn).GetNode(ctx, &swarmapi.GetNodeRequest{NodeID: nodeID})
	if err != nil {
		return nil, err
	}
	return found.Node, nil
}
