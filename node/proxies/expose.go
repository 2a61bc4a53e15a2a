package proxies

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/api"
	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/endpoint/sessions"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// ErrNotManager refuses to replace a service on a worker.
var ErrNotManager = cerrdefs.ErrPermissionDenied.WithMessage("a worker cannot take a service's place: " +
	"run this on a manager, or join as a guest with an invitation from \"ovnd invite create --replace SERVICE\"")

var errEndpointLost = errors.New("the node left its swarm, or the swarm took the address away")

// OpenExpose implements api.ProxyBackend.
func (p *Proxies) OpenExpose(ctx context.Context, req types.ExposeRequest) (types.ProxySession, api.ProxySession, error) {
	program, err := sessions.ExposedProgram(req)
	if err != nil {
		return types.ProxySession{}, nil, err
	}
	if req.Replace {
		return p.replace(ctx, req.Name, program)
	}
	networks, err := p.orOnly(ctx, req.Networks)
	if err != nil {
		return types.ProxySession{}, nil, err
	}
	ep, err := p.endpoints.open(ctx, endpointConfig{
		network: networks[0], name: req.Name,
		target: func(p directory.Protocol, port uint16) (netip.AddrPort, bool) {
			return program.Target(p.String(), port)
		},
	})
	if err != nil {
		return types.ProxySession{}, nil, err
	}
	state := program.State("expose", req.Name, ep.Addr(), ep.att.Network.Name)
	s := p.hub.Add(state, program, func() int { return ep.Stats().Active }, func(ctx context.Context) error {
		defer p.endpoints.close(ep)
		p.warnOfService(ctx, ep, program)
		select {
		case <-ctx.Done():
			return nil
		case <-ep.gone:
			return errEndpointLost
		}
	})
	return types.ProxySession{Networks: state.Networks, Address: ep.Addr()}, s, nil
}

// warnOfService warns if a service has the name of ep. It returns when the network knows its names.
func (p *Proxies) warnOfService(ctx context.Context, ep *nodeEndpoint, program *sessions.Program) {
	for {
		snap := p.endpoints.overlay.Store.Load(ep.att.Network.ID)
		switch {
		case snap == nil:
			return
		case hasService(snap, ep.name):
			program.Notify(fmt.Sprintf("warning: a service on network %s has the name %s too, so clients reach it or this program by chance: "+
				"choose another name, or take the service's place with --replace", snap.Name, ep.name))
			return
		case !snap.Young():
			return
		}
		select {
		case <-time.After(lookupInterval):
		case <-ctx.Done():
			return
		}
	}
}

// hasService reports whether a service of the network has this name or alias.
func hasService(snap *directory.Snapshot, name string) bool {
	same := func(s string) bool { return strings.EqualFold(s, name) }
	for _, s := range snap.Services.All() {
		if same(s.Name) || slices.ContainsFunc(s.Aliases, same) {
			return true
		}
	}
	_, ok := snap.ServiceNames[strings.ToLower(name)]
	return ok
}

// OpenReplace makes a program on 127.0.0.1 take a service's place at the service's declared ports, such
// as "80/tcp".
func (p *Proxies) OpenReplace(ctx context.Context, service string, ports []string) (types.ProxySession, api.ProxySession, error) {
	program, err := sessions.LoopbackProgram(service, ports)
	if err != nil {
		return types.ProxySession{}, nil, err
	}
	return p.replace(ctx, service, program)
}

func (p *Proxies) replace(ctx context.Context, service string, program *sessions.Program) (types.ProxySession, api.ProxySession, error) {
	if p.Replace == nil {
		return types.ProxySession{}, nil, ErrNotManager
	}
	replacement, err := p.Replace(ctx, service, program.Dial)
	if err != nil {
		return types.ProxySession{}, nil, err
	}
	networks := []string{}
	for _, snap := range p.endpoints.overlay.Store.Networks() {
		if !snap.Ingress && hasService(snap, service) {
			networks = append(networks, snap.Name)
		}
	}
	state := program.State("replace", service, netip.Addr{}, networks...)
	s := p.hub.Add(state, program, program.Active, func(ctx context.Context) error {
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
	})
	return types.ProxySession{Networks: networks}, s, nil
}
