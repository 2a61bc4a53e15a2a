package node

import (
	"context"
	"net/netip"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/diagnose"
	"github.com/ovnd/ovnd/internal/guest/endpoint"
	"github.com/ovnd/ovnd/node/internal/workload"
)

// checkBackend implements apiserver.CheckBackend for a member.
type checkBackend struct{ node *Node }

func (b checkBackend) task(id string) (*workload.Task, error) {
	if t := b.node.tasks.Task(id); t != nil {
		return t, nil
	}
	return nil, cerrdefs.ErrNotFound.WithMessage("it has just ended")
}

func (b checkBackend) Trace(ctx context.Context, id string, req types.CheckRequest) (*diagnose.Trace, error) {
	t, err := b.task(id)
	if err != nil {
		return nil, err
	}
	m := b.node.current()
	source, err := t.ProbeSource(func(_ context.Context, networkID string, protocol uint8, from netip.Addr, to netip.AddrPort) string {
		if m == nil {
			return ""
		}
		return m.Rules().Explain(networkID, protocol, from, to)
	})
	if err != nil {
		return nil, err
	}
	return b.trace(ctx, source, id, req)
}

// trace completes a source by what this node knows, and tries. id is that of a container, or empty.
func (b checkBackend) trace(ctx context.Context, source *diagnose.Prober, id string, req types.CheckRequest) (*diagnose.Trace, error) {
	source.Ping = b.node.Ping
	if m := b.node.current(); m != nil {
		source.VTEP, source.Hostnames = m.VTEP(), m.Hostnames()
		source.DataPort = m.Switch().PeerPort()
		source.Faults = func(networkID string, protocol uint8, to netip.AddrPort) []types.FaultRequest {
			if t := b.node.tasks.Task(id); t != nil && networkID == "" {
				return t.FaultsOutside(protocol, to)
			}
			return m.FaultsOf(id, networkID, protocol, to)
		}
	}
	return source.Trace(ctx, req)
}

func (b checkBackend) Instances(ctx context.Context) ([]types.Instance, error) {
	g, err := b.node.managingGateway()
	if err != nil {
		return nil, err
	}
	return g.Instances(ctx)
}

func (b checkBackend) TraceInstance(ctx context.Context, id string, req types.CheckRequest) (*diagnose.Trace, error) {
	g, err := b.node.managingGateway()
	if err != nil {
		return nil, err
	}
	networks, err := g.InstanceNetworks(id)
	if err != nil {
		return nil, err
	}
	return b.trace(ctx, &diagnose.Prober{Endpoint: &endpoint.Endpoint{Networks: networks, Names: b.node.overlay.Names}}, "", req)
}

func (b checkBackend) OpenPorts(id string) (diagnose.Ports, error) {
	t, err := b.task(id)
	if err != nil {
		return diagnose.Ports{}, err
	}
	return t.OpenPorts()
}

// guestCheckBackend implements apiserver.CheckBackend for a guest's containers.
type guestCheckBackend struct {
	checkBackend
	guest *guestNode
}

func (b guestCheckBackend) Trace(ctx context.Context, id string, req types.CheckRequest) (*diagnose.Trace, error) {
	t, err := b.task(id)
	if err != nil {
		return nil, err
	}
	source, err := t.ProbeSource(b.explain)
	if err != nil {
		return nil, err
	}
	source.Ping, source.Announce = b.guest.Ping, b.guest.programs.Source().Announce
	return source.Trace(ctx, req)
}

// explain asks the manager about the guest's own address: rules treat all addresses of a guest alike.
func (b guestCheckBackend) explain(ctx context.Context, networkID string, protocol uint8, _ netip.Addr, to netip.AddrPort) string {
	host, err := b.guest.programs.Source().Endpoint.Networks.Host(ctx, networkID) // fails for the machine's own networks
	if err != nil {
		return ""
	}
	return host.Explain(ctx, protocol, to)
}
