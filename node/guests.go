package node

import (
	"context"
	"net"

	"github.com/moby/moby/api/types/network"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/apiserver"
	"github.com/ovnd/ovnd/internal/apiserver/apicore"
	"github.com/ovnd/ovnd/internal/guest/endpoint/sessions"
	"github.com/ovnd/ovnd/internal/guest/gateway"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/node/internal/overlay"
	"github.com/ovnd/ovnd/node/internal/proxies"
	"github.com/ovnd/ovnd/node/internal/subsystem"
)

// This file connects a member to the guests that it serves while it is a manager. guestmode.go has the node
// that is a guest itself.

// startGateway serves guests on a membership's networks.
func (n *Node) startGateway(ctx context.Context, m *overlay.Membership) *subsystem.Subsystem {
	g := gateway.New(gateway.Config{
		Swarm: n.cluster, Networks: m, Store: n.overlay.Store, Hostname: n.cfg.Hostname, ImagePorts: n.imagePorts, Events: n.events, Log: n.log,
	})
	n.gateway.Store(g)
	return subsystem.Start(ctx, "guests", func(ctx context.Context) error {
		defer n.gateway.CompareAndSwap(g, nil)
		return g.Run(ctx)
	})
}

// acceptGuest takes a guest's connection to the manager's port.
func (n *Node) acceptGuest(conn net.Conn) {
	if g := n.gateway.Load(); g != nil {
		g.Accept(conn)
		return
	}
	_ = conn.Close() // the guest tries again
}

func (n *Node) currentGateway() (*gateway.Gateway, error) {
	if g := n.gateway.Load(); g != nil {
		return g, nil
	}
	return nil, overlay.ErrNoSwarm
}

func (n *Node) invitationNames() []string {
	if g := n.gateway.Load(); g != nil {
		return g.InvitationNames()
	}
	return nil
}

// imagePorts returns the ports that an image of this node exposes.
func (n *Node) imagePorts(name string) (ports []directory.Port) {
	img, err := n.images.Get(name)
	if err != nil || img.Config == nil {
		return nil
	}
	for text := range img.Config.Config.ExposedPorts {
		switch p, err := network.ParsePort(text); {
		case err != nil: // of an old tool
		case p.Proto() == network.TCP:
			ports = append(ports, directory.Port{Protocol: directory.TCP, Target: p.Num()})
		case p.Proto() == network.UDP:
			ports = append(ports, directory.Port{Protocol: directory.UDP, Target: p.Num()})
		}
	}
	return ports
}

// managingGateway returns the gateway for a call about services, which only managers know.
func (n *Node) managingGateway() (*gateway.Gateway, error) {
	if n.cluster.HasWorkerRole() {
		return nil, proxies.ErrNotManager
	}
	return n.currentGateway()
}

// proxyNode implements [proxies.Node].
type proxyNode struct{ *Node }

func (n proxyNode) TaskHosts(user string) proxies.HostsFunc { return n.tasks.ProxyHosts(user) }

func (n proxyNode) Replace(ctx context.Context, service string, dial gateway.Dial) (*gateway.Replacement, error) {
	g, err := n.managingGateway()
	if err != nil {
		return nil, err
	}
	return g.Replace(ctx, service, dial)
}

// serviceBackend implements apicore.ServiceBackend and apiserver.GuestSource on a member.
type serviceBackend struct{ *Node }

// GuestBackend implements apiserver.GuestSource.
func (b serviceBackend) GuestBackend() (apiserver.GuestBackend, error) { return b.currentGateway() }

// Services implements apicore.ServiceBackend.
func (b serviceBackend) Services(_ context.Context, networks []string) ([]types.ReachableService, error) {
	g, err := b.currentGateway()
	if err != nil {
		return nil, err
	}
	return g.Services(networks)
}

// Replaceable implements apicore.ServiceBackend.
func (b serviceBackend) Replaceable(ctx context.Context, service string) (types.ReplaceTarget, error) {
	target, _, err := b.replaceable(ctx, service)
	return target, err
}

func (b serviceBackend) replaceable(ctx context.Context, service string) (target types.ReplaceTarget, ports []string, err error) {
	g, err := b.managingGateway()
	if err != nil {
		return target, nil, err
	}
	return g.Replaceable(ctx, service)
}

// OpenReplace implements apicore.ServiceBackend.
func (b serviceBackend) OpenReplace(ctx context.Context, req types.ReplaceRequest) (types.ProxySession, apicore.ProxySession, error) {
	target, ports, err := b.replaceable(ctx, req.Service)
	if err != nil {
		return types.ProxySession{}, nil, err
	}
	box, err := b.sandboxOf(req)
	if err != nil {
		return types.ProxySession{}, nil, err
	}
	if err := b.protectSandbox(req.Sandbox, target.Service); err != nil {
		return types.ProxySession{}, nil, err
	}
	return b.proxies.ReplaceByCommand(ctx, sessions.ReplaceConfig{Request: req, Target: target, Ports: ports, Sandbox: box})
}
