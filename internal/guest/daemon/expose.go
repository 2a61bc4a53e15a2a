package daemon

import (
	"cmp"
	"context"
	"slices"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/apiserver/apicore"
	"github.com/ovnd/ovnd/internal/guest"
	"github.com/ovnd/ovnd/internal/guest/endpoint"
	"github.com/ovnd/ovnd/internal/guest/endpoint/sessions"
	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// Replaceable implements [apicore.ServiceBackend].
func (b *Backend) Replaceable(ctx context.Context, service string) (types.ReplaceTarget, error) {
	r, err := b.Client().Replaceable(ctx, service)
	return types.ReplaceTarget{Service: r.Service, Networks: nonNil(r.Networks), Env: nonNil(r.Env)}, err
}

// OpenReplace implements [apicore.ServiceBackend] for an ordinary process.
func (b *Backend) OpenReplace(ctx context.Context, req types.ReplaceRequest) (types.ProxySession, apicore.ProxySession, error) {
	if req.Sandbox != "" {
		return types.ProxySession{}, nil, cerrdefs.ErrInvalidArgument.WithMessage("this guest has no sandboxes: let the program listen on localhost")
	}
	return b.ReplaceIn(ctx, req, nil)
}

// ReplaceIn is like OpenReplace for a command in box, which may be nil.
func (b *Backend) ReplaceIn(ctx context.Context, req types.ReplaceRequest, box *sessions.Sandbox) (types.ProxySession, apicore.ProxySession, error) {
	target, err := b.Replaceable(ctx, req.Service)
	if err != nil {
		return types.ProxySession{}, nil, err
	}
	services := b.reachable(b.Client().Store().Networks())
	var ports []string
	if i := slices.IndexFunc(services, func(s types.ReachableService) bool { return s.Name == target.Service }); i >= 0 {
		ports = services[i].Ports
	}
	return b.Replace(ctx, sessions.ReplaceConfig{Request: req, Target: target, Ports: ports, Sandbox: box})
}

// expose gives a program an address of its own, with a name or in a service's place.
func (b *Backend) expose(ctx context.Context, cfg sessions.ExposeConfig) (sessions.Exposure, error) {
	l := b.link()
	snap, err := l.exposedNetwork(ctx, cfg)
	if err != nil {
		return sessions.Exposure{}, err
	}
	port, err := l.client.Attach(ctx, snap.ID)
	if err != nil {
		return sessions.Exposure{}, err
	}
	name := cfg.Name
	if cfg.Replace {
		name = ""
	}
	e, err := l.stacks.Expose(ctx, port, name, cfg.Program.Dial)
	if err != nil {
		return sessions.Exposure{}, err
	}
	var r *guest.Replacement
	if cfg.Replace {
		tcp, udp, _ := cfg.Program.Ports()
		r, err = port.ReplacePorts(ctx, cfg.Name, wire.Ports{TCP: tcp, UDP: udp})
		if err != nil {
			return sessions.Exposure{}, cmp.Or(e.Close(), err)
		}
		if r.Warning() != "" {
			cfg.Program.Notify("warning: " + r.Warning())
		}
	}
	serve := func(ctx context.Context) error { return serveExposed(ctx, e, r, cfg.Program) }
	return sessions.Exposure{Addr: port.Addr().Addr(), Networks: []string{snap.Name}, Active: e.Active, Serve: serve}, nil
}

func (l *link) exposedNetwork(ctx context.Context, cfg sessions.ExposeConfig) (*directory.Snapshot, error) {
	if !cfg.Replace || cfg.Network != "" {
		return l.client.Network(ctx, cfg.Network)
	}
	target, err := l.client.Replaceable(ctx, cfg.Name)
	if err != nil {
		return nil, err
	}
	if len(target.Networks) > 0 {
		cfg.Network = target.Networks[0]
	}
	return l.client.Network(ctx, cfg.Network)
}

// serveExposed waits for the end of ctx, the address or the replacement, and closes both. r may be nil.
func serveExposed(ctx context.Context, e *endpoint.Exposed, r *guest.Replacement, program *sessions.Program) error {
	if r == nil {
		select {
		case <-e.Done():
		case <-ctx.Done():
		}
		return e.Close()
	}
	err := followPorts(ctx, r, program, e.Done())
	r.Close()
	return cmp.Or(e.Close(), err)
}

// followPorts tells the manager when a program's ports change. It returns the replacement's error, or nil
// after ctx or lost.
func followPorts(ctx context.Context, r *guest.Replacement, program *sessions.Program, lost <-chan struct{}) error {
	_, _, changed := program.Ports()
	for {
		select {
		case <-changed:
			tcp, udp, _ := program.Ports()
			r.SetPorts(ctx, wire.Ports{TCP: tcp, UDP: udp})
		case <-r.Done():
			return r.Err()
		case <-lost:
			return nil
		case <-ctx.Done():
			return nil
		}
	}
}
