package node

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"syscall"
	"time"

	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/cluster/channel"
	"github.com/ovnd/ovnd/internal/cluster/spec"
	"github.com/ovnd/ovnd/node/internal/overlay"
)

const (
	// channelTimeout limits a manager's wait for a connection to a node, hole punching included.
	channelTimeout = 10 * time.Second
	// directTimeout limits the wait for a gossip port, which a firewall may block. A service may be stopped meanwhile.
	directTimeout = 300 * time.Millisecond
	// channelRetry is the time between two attempts at a node that has just started.
	channelRetry = 100 * time.Millisecond
)

var (
	errRemoteAccessOff = errors.New(`it was started with --no-remote-access: run the command there, or restart it with "ovnd up --no-remote-access=false"`)
	errNotOnIngress    = errors.New(`it is not on the ingress network, which carries the requests of managers: see "ovnd status" on both nodes`)
)

// newChannel returns this node's end of the channel from managers.
func (n *Node) newChannel() *channel.Listener {
	cfg := channel.Config{IsManager: n.cluster.KnowsManager, Grants: &n.grants, Log: n.log}
	if n.cfg.NoRemoteAccess {
		cfg.Refusal = errRemoteAccessOff
	}
	return channel.NewListener(cfg)
}

// serveChannel takes the connections of a swarm's managers until ctx ends.
func (n *Node) serveChannel(ctx context.Context, m *overlay.Membership) {
	m.ServeOnIngress(ctx, channel.Port, func(ln net.Listener) error { return n.channel.Serve(ln, m.TLSConfig) })
}

// nodeDialer implements remote.Dialer.
type nodeDialer struct{ node *Node }

func (d nodeDialer) NodeID() string { return d.node.cluster.NodeID() }

func (d nodeDialer) DialNode(ctx context.Context, to *swarm.Node) (net.Conn, error) {
	m := d.node.current()
	switch {
	case m == nil:
		return nil, overlay.ErrNoSwarm
	case to.Description.Engine.Labels[spec.LabelChannel] != "true":
		return nil, channel.ErrUnsupported
	case to.Status.State == swarm.NodeStateDown:
		return nil, errors.New("it is down")
	}
	c, err := openChannel(ctx, m, to.ID, dialChannelPort, channel.Open)
	if err != nil {
		return nil, err
	}
	return c, nil
}

// takeGranted serves the connections to the gossip port that have a grant.
func (n *Node) takeGranted(conn net.Conn) (other net.Conn) {
	if m := n.current(); m != nil {
		return n.channel.TakeGranted(conn, m.TLSConfig)
	}
	return conn
}

// DialGrant implements volumecopy.Node. It prefers the gossip port, where the kernel's TCP needs half the CPU of the overlay.
func (d nodeDialer) DialGrant(ctx context.Context, nodeID, token string) (channel.Stream, error) {
	m := d.node.current()
	if m == nil {
		return nil, overlay.ErrNoSwarm
	}
	open := func(ctx context.Context, conn net.Conn, config *tls.Config, nodeID string) (*channel.Conn, error) {
		return channel.OpenGranted(ctx, conn, config, nodeID, token)
	}
	c, err := openChannel(ctx, m, nodeID, dialGossipPort, open)
	if err != nil {
		d.node.log.Debug("a volume's data goes over the ingress network", "node", nodeID, "error", err)
		c, err = openChannel(ctx, m, nodeID, dialChannelPort, open)
	}
	if err != nil {
		return nil, err
	}
	return c, nil
}

func dialGossipPort(ctx context.Context, m *overlay.Membership, nodeID string) (net.Conn, error) {
	addr, ok := m.GossipAddr(nodeID)
	if !ok {
		return nil, errors.New("there is no direct path to its gossip port")
	}
	dialer := net.Dialer{Timeout: directTimeout}
	return dialer.DialContext(ctx, "tcp", addr.String())
}

// A dialFunc connects to a node.
type dialFunc func(ctx context.Context, m *overlay.Membership, nodeID string) (net.Conn, error)

// An openFunc is [channel.Open], or like it.
type openFunc func(ctx context.Context, conn net.Conn, config *tls.Config, nodeID string) (*channel.Conn, error)

func openChannel(ctx context.Context, m *overlay.Membership, nodeID string, dial dialFunc, open openFunc) (*channel.Conn, error) {
	config, err := m.TLSConfig()
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeoutCause(ctx, channelTimeout, fmt.Errorf("%w within %v", channel.ErrNoAnswer, channelTimeout))
	defer cancel()
	conn, err := dial(ctx, m, nodeID)
	if err != nil {
		return nil, err
	}
	return open(ctx, conn, config, nodeID)
}

// dialChannelPort connects to a node. It waits for one that has just started, until ctx ends.
func dialChannelPort(ctx context.Context, m *overlay.Membership, nodeID string) (net.Conn, error) {
	for {
		err := errNotOnIngress
		if b, addr := m.IngressAddr(nodeID); b != nil {
			var conn net.Conn
			conn, err = b.DialContext(ctx, "tcp", netip.AddrPortFrom(addr, channel.Port))
			switch {
			case err == nil:
				return conn, nil
			case ctx.Err() != nil:
				return nil, context.Cause(ctx)
			case !errors.Is(err, syscall.ECONNREFUSED):
				return nil, err
			}
		}
		if !backoff.Sleep(ctx, channelRetry) {
			return nil, err
		}
	}
}
