package cluster

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// errRemoved ends a node that the managers have removed from the swarm.
var errRemoved = unavailable(`this node was removed from its swarm. To join again: "ovnd down" if it runs, then "ovnd up --join TOKEN HOST:PORT"`)

// sessionFailed handles an error that SwarmKit's agent only logs. The agent retries for
// ever, even if the node was removed.
func (c *Cluster) sessionFailed(err error) {
	r, _ := c.current()
	switch {
	case r == nil || r.membership.Err() != nil:
	case status.Code(err) == codes.PermissionDenied && strings.HasSuffix(err.Error(), "was removed from swarm"):
		r.removed()
	default:
		c.setSessionError(err)
	}
}

// removed disconnects the node from its networks at once, because others may get its
// addresses, and makes supervise stop everything else.
func (r *runner) removed() {
	r.c.log.Error("the managers have removed this node from the swarm")
	r.endMembership()
	r.c.waitHooks()
	r.c.cfg.Hooks.Left()
	r.update(func(s *runnerState) { s.err = errRemoved })
}

// forgetMembership deletes the state of a removed node, except the mark that it was
// removed: a restart must not start a new swarm.
func (c *Cluster) forgetMembership() error {
	c.resetAttachments()
	c.mu.Lock()
	c.nodeState = NodeState{}
	c.mu.Unlock()
	err := c.state.clear()
	if err == nil {
		err = c.state.save(func() startConfig { return startConfig{Expelled: true} })
	}
	if err != nil {
		return fmt.Errorf("%w (state directory: %w)", errRemoved, err)
	}
	return errRemoved
}

// stay returns when ctx ends, or with an error when an ephemeral node was removed from
// its swarm, so that its supervisor can start a new one.
func (c *Cluster) stay(ctx context.Context) error {
	for {
		r, changed := c.current()
		if err := r.snapshot().err; c.cfg.Labels[LabelEphemeral] != "" && errors.Is(err, errRemoved) {
			return err
		}
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		}
	}
}
