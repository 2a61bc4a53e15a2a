package proxies

import (
	"context"
	"errors"
	"fmt"
	"net/netip"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/apiserver/apicore"
	"github.com/ovnd/ovnd/internal/guest/endpoint/sessions"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// ErrNotManager refuses to replace a service on a worker.
var ErrNotManager = cerrdefs.ErrPermissionDenied.WithMessage("a worker cannot take a service's place: " +
	"run this on a manager, or join as a guest with an invitation from \"ovnd invite create --replace SERVICE\"")

var errEndpointLost = errors.New("the node left its swarm, or the swarm took the address away")

// OpenExpose implements apicore.ProxyBackend.
func (p *Proxies) OpenExpose(ctx context.Context, req types.ExposeRequest) (types.ProxySession, apicore.ProxySession, error) {
	return p.hub.OpenExpose(ctx, req)
}

// ReplaceByCommand makes a command take a service's place.
func (p *Proxies) ReplaceByCommand(ctx context.Context, cfg sessions.ReplaceConfig) (types.ProxySession, apicore.ProxySession, error) {
	return p.hub.Replace(ctx, cfg)
}

// expose gives a program an endpoint of this node, or a service's place.
func (p *Proxies) expose(ctx context.Context, cfg sessions.ExposeConfig) (e sessions.Exposure, err error) {
	if cfg.Replace {
		return p.replace(ctx, cfg.Name, cfg.Program)
	}
	if cfg.Network == "" {
		cfg.Network, err = p.endpoints.onlyNetwork(ctx)
		if err != nil {
			return e, err
		}
	}
	ep, err := p.endpoints.open(ctx, endpointConfig{
		network: cfg.Network, name: cfg.Name,
		target: func(p directory.Protocol, port uint16) (netip.AddrPort, bool) {
			return cfg.Program.Target(p.String(), port)
		},
	})
	if err != nil {
		return e, err
	}
	e = sessions.Exposure{Addr: ep.Addr(), Networks: []string{ep.att.Network.Name}, Active: func() int { return ep.Stats().Active }}
	e.Serve = func(ctx context.Context) error {
		defer p.endpoints.close(ep)
		p.warnOfService(ctx, ep, cfg.Program)
		select {
		case <-ctx.Done():
			return nil
		case <-ep.gone:
			return errEndpointLost
		}
	}
	return e, nil
}

// warnOfService warns if a service has the name of ep. It returns when the network knows its names.
func (p *Proxies) warnOfService(ctx context.Context, ep *nodeEndpoint, program *sessions.Program) {
	o, network := p.endpoints.overlay, &ep.att.Network
	if !o.HasServiceName(network.ID, ep.name) {
		_, _ = p.hub.Endpoint(p.networkOfHost(network.ID, ep)).Complete(ctx) // after an error there is nothing to learn
	}
	if o.HasServiceName(network.ID, ep.name) {
		program.Notify(fmt.Sprintf("warning: a service on network %s has the name %s too, so clients may reach either the service or this program: "+
			"choose another name, or take the service's place with --replace", network.Name, ep.name))
	}
}

func (p *Proxies) replace(ctx context.Context, service string, program *sessions.Program) (sessions.Exposure, error) {
	replacement, err := p.node.Replace(ctx, service, program.Dial)
	if err != nil {
		return sessions.Exposure{}, err
	}
	e := sessions.Exposure{Networks: []string{}, Active: replacement.Active}
	for _, snap := range p.endpoints.overlay.Store.Networks() {
		if !snap.Ingress && p.endpoints.overlay.HasServiceName(snap.ID, service) {
			e.Networks = append(e.Networks, snap.Name)
		}
	}
	e.Serve = func(ctx context.Context) error {
		defer replacement.Close()
		for {
			select {
			case text := <-replacement.Notices():
				program.Notify(text)
			case <-replacement.Done():
				return replacement.Err()
			case <-ctx.Done():
				return nil
			}
		}
	}
	return e, nil
}
