package daemon

import (
	"context"
	"slices"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/apicore"
	"github.com/ovnd/ovnd/internal/endpoint"
	"github.com/ovnd/ovnd/internal/endpoint/sessions"
	"github.com/ovnd/ovnd/internal/guest"
)

// OpenExpose implements [apicore.ProxyBackend].
func (b *Backend) OpenExpose(ctx context.Context, req types.ExposeRequest) (types.ProxySession, apicore.ProxySession, error) {
	program, err := sessions.ExposedProgram(req)
	if err != nil {
		return types.ProxySession{}, nil, err
	}
	cfg := endpoint.ExposeConfig{Name: req.Name, Replace: req.Replace}
	if len(req.Networks) > 0 {
		cfg.Network = req.Networks[0]
	}
	return b.expose(ctx, cfg, program)
}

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
	program, err := sessions.LoopbackProgram(target.Service, ports)
	if err != nil {
		return types.ProxySession{}, nil, err
	}
	return b.expose(ctx, endpoint.ExposeConfig{Name: target.Service, Replace: true}, program)
}

func (b *Backend) expose(ctx context.Context, cfg endpoint.ExposeConfig, program *sessions.Program) (types.ProxySession, apicore.ProxySession, error) {
	cfg.Dial = program.Dial
	e, err := b.net.Expose(ctx, cfg)
	if err != nil {
		return types.ProxySession{}, nil, err
	}
	program.Warn(e.Warning())
	kind := "expose"
	if cfg.Replace {
		kind = "replace"
	}
	state := program.State(kind, cfg.Name, e.Addr(), e.NetworkName())
	s := b.Add(state, program, e.Active, func(ctx context.Context) error {
		defer e.Close()
		select {
		case <-e.Done():
			return e.Err()
		case <-ctx.Done():
			return nil
		}
	})
	return types.ProxySession{Networks: state.Networks, Address: e.Addr()}, s, nil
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
