package cluster

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"strings"
	"time"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/ca"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/ovnd/ovnd/crypto"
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
	r.c.hooks.Left()
	r.update(func(s *runnerState) { s.err = errRemoved })
}

// forgetMembership deletes the state of a removed node, except the mark that it was
// removed: a restart must not start a new swarm.
func (c *Cluster) forgetMembership() error {
	c.resetAttachments()
	c.mu.Lock()
	c.nodeState = NodeState{}
	c.mu.Unlock()
	if err := c.state.clear(startConfig{Expelled: true}); err != nil {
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

// departureTimeout limits the report that a node has left.
const departureTimeout = 5 * time.Second

// A departure reports to the managers that this ephemeral node has left, so that they
// remove it and release its addresses at once. SwarmKit has no message for that and
// would wait for missed heartbeats. So the node registers once more, with a label that
// says that it has left.
type departure struct {
	credentials crypto.Credentials
	managers    []string
	description *swarmapi.NodeDescription
}

// newDeparture collects the data for the report while the node is still a member. It
// returns nil if no report is necessary.
func (c *Cluster) newDeparture(ctx context.Context, r *runner) *departure {
	if c.cfg.Labels[LabelEphemeral] == "" || r.snapshot().control != nil {
		return nil
	}
	kept, err := c.state.credentials()
	if err != nil {
		return nil // it never was a member
	}
	e := executor{c: c, advertise: r.snapshot().config.AdvertiseAddr.Addr()}
	description, err := e.Describe(ctx)
	if err != nil {
		return nil
	}
	description.Engine.Labels[LabelEphemeral] = ephemeralLeft
	return &departure{credentials: kept.Credentials, managers: r.remotes(), description: description}
}

// report sends the report to the first manager that answers. The swarm node must have
// ended, or it would register again.
func (d *departure) report(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, departureTimeout)
	defer cancel()
	err := errors.New("no manager is known")
	for _, addr := range d.managers {
		if err = d.send(ctx, addr); err == nil {
			return nil
		}
	}
	return err
}

// dialWith connects to a manager as the node of some credentials.
func dialWith(cred crypto.Credentials, addr string) (*grpc.ClientConn, error) {
	pair := tls.Certificate{Certificate: cred.Chain, PrivateKey: cred.Key}
	cfg, err := ca.NewClientTLSConfig([]tls.Certificate{pair}, cred.Roots, ca.ManagerRole)
	if err != nil {
		return nil, err
	}
	return dialManager(addr, cfg)
}

func (d *departure) send(ctx context.Context, addr string) error {
	conn, err := dialWith(d.credentials, addr)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }() // the report was sent
	session, err := swarmapi.NewDispatcherClient(conn).Session(ctx, &swarmapi.SessionRequest{Description: d.description})
	if err == nil {
		_, err = session.Recv() // now the node is registered
	}
	if err != nil {
		return fmt.Errorf("manager %s: %w", addr, err)
	}
	return nil
}
