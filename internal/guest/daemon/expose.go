package daemon

import (
	"cmp"
	"context"
	"slices"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/apicore"
	"github.com/ovnd/ovnd/internal/endpoint"
	"github.com/ovnd/ovnd/internal/endpoint/sessions"
	"github.com/ovnd/ovnd/internal/guest"
	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// Replaceable implements [apicore.ServiceBackend].
func (b *Backend) Replaceable(ctx context.Context, service string) (types.ReplaceTarget, error) {
	r, err := b.client.Replaceable(ctx, service)
	return types.ReplaceTarget{Service: r.Service, Networks: nonNil(r.Networks), Env: nonNil(r.Env)}, err
}

// OpenReplace implements [apicore.ServiceBackend] for a program on 127.0.0.1. Only the ports that the
// service declares lead there.
func (b *Backend) OpenReplace(ctx context.Context, req types.ReplaceRequest) (types.ProxySession, apicore.ProxySession, error) {
	if req.Sandbox != "" {
		return types.ProxySession{}, nil, cerrdefs.ErrInvalidArgument.WithMessage("this guest has no sandboxes: let the program listen on 127.0.0.1")
	}
	target, err := b.client.Replaceable(ctx, req.Service)
	if err != nil {
		return types.ProxySession{}, nil, err
	}
	services := b.reachable(b.client.Store().Networks())
	var ports []string
	if i := slices.IndexFunc(services, func(s types.ReachableService) bool { return s.Name == target.Service }); i >= 0 {
		ports = services[i].Ports
	}
	return b.ReplaceByLoopback(ctx, target.Service, ports)
}

// expose gives a program an address of its own, with a name or in a service's place.
func (b *Backend) expose(ctx context.Context, cfg sessions.ExposeConfig) (sessions.Exposure, error) {
	snap, err := b.exposedNetwork(ctx, cfg)
	if err != nil {
		return sessions.Exposure{}, err
	}
	port, err := b.client.Attach(ctx, snap.ID)
	if err != nil {
		return sessions.Exposure{}, err
	}
	name := cfg.Name
	if cfg.Replace {
		name = ""
	}
	e, err := b.stacks.Expose(ctx, port, name, cfg.Program.Dial)
	if err != nil {
		return sessions.Exposure{}, err
	}
	var r *guest.Replacement
	if cfg.Replace {
		r, err = port.Replace(ctx, cfg.Name, wire.Ports{})
		if err != nil {
			return sessions.Exposure{}, cmp.Or(e.Close(), err)
		}
		if r.Warning() != "" {
			cfg.Program.Notify("warning: " + r.Warning())
		}
	}
	serve := func(ctx context.Context) error { return serveExposed(ctx, e, r) }
	return sessions.Exposure{Addr: port.Addr().Addr(), Networks: []string{snap.Name}, Active: e.Active, Serve: serve}, nil
}

func (b *Backend) exposedNetwork(ctx context.Context, cfg sessions.ExposeConfig) (*directory.Snapshot, error) {
	if !cfg.Replace || cfg.Network != "" {
		return b.client.Network(ctx, cfg.Network)
	}
	all, err := b.networks(nil).Snapshots(ctx)
	if err != nil {
		return nil, err
	}
	// If none has the service, the manager's refusal says why.
	i := slices.IndexFunc(all, func(snap *directory.Snapshot) bool {
		return slices.ContainsFunc(b.client.Services(snap.ID), func(s guest.Service) bool {
			return s.Name == cfg.Name || slices.Contains(s.Aliases, cfg.Name)
		})
	})
	return all[max(i, 0)], nil
}

// serveExposed waits for the end of ctx, the address or the replacement, and closes both. r may be nil.
func serveExposed(ctx context.Context, e *endpoint.Exposed, r *guest.Replacement) (err error) {
	var restored <-chan struct{}
	if r != nil {
		restored = r.Done()
	}
	select {
	case <-restored:
		err = r.Err()
	case <-e.Done():
	case <-ctx.Done():
	}
	if r != nil {
		r.Close()
	}
	return cmp.Or(e.Close(), err)
}

// ReplaceSession returns a replacement as a session of the API. Its warning is the first notice.
func ReplaceSession(r *guest.Replacement) apicore.ProxySession {
	s := replaceSession{r, make(chan string, 1)}
	if warning := r.Warning(); warning != "" {
		s.notices <- "warning: " + warning
	}
	return s
}

type replaceSession struct {
	*guest.Replacement
	notices chan string
}

// Notices implements [apicore.ProxySession].
func (s replaceSession) Notices() <-chan string { return s.notices }
