package sessions

import (
	"context"
	"maps"
	"net/netip"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/apicore"
)

// An ExposeConfig says where a program appears.
type ExposeConfig struct {
	// Network is a name, ID or prefix. Empty means the only network, or with Replace the service's.
	Network string
	Name    string // the DNS name; empty: none
	Replace bool   // Name is a service, whose connections arrive instead of at its tasks
	Program *Program
}

// An Exposure leads connections from networks to a program.
type Exposure struct {
	Addr     netip.Addr // of the program; invalid if it has none of its own
	Networks []string   // names
	Active   func() int // open connections
	// Serve returns when ctx ends or the exposure is lost, and releases it. It is called once.
	Serve func(ctx context.Context) error
}

// OpenExpose implements [apicore.ProxyBackend].
func (h *Hub) OpenExpose(ctx context.Context, req types.ExposeRequest) (types.ProxySession, apicore.ProxySession, error) {
	program, err := exposedProgram(req)
	if err != nil {
		return types.ProxySession{}, nil, err
	}
	cfg := ExposeConfig{Name: req.Name, Replace: req.Replace, Program: program}
	if len(req.Networks) > 0 {
		cfg.Network = req.Networks[0]
	}
	return h.expose(ctx, cfg)
}

// ReplaceByLoopback makes a program on 127.0.0.1 take a service's place at the service's declared
// ports, such as "80/tcp".
func (h *Hub) ReplaceByLoopback(ctx context.Context, service string, ports []string) (types.ProxySession, apicore.ProxySession, error) {
	program, err := loopbackProgram(service, ports)
	if err != nil {
		return types.ProxySession{}, nil, err
	}
	return h.expose(ctx, ExposeConfig{Name: service, Replace: true, Program: program})
}

func (h *Hub) expose(ctx context.Context, cfg ExposeConfig) (types.ProxySession, apicore.ProxySession, error) {
	e, err := h.cfg.Expose(ctx, cfg)
	if err != nil {
		return types.ProxySession{}, nil, err
	}
	kind, name := "expose", cfg.Name
	if cfg.Replace {
		kind = "replace"
	}
	if e.Addr.IsValid() {
		name += " (" + e.Addr.String() + ")"
	}
	p := cfg.Program
	state := types.ProxyState{Kind: kind, Listen: name + " " + p.ports(), Target: list(maps.Values(p.targets)), Networks: e.Networks}
	s := h.start(&Session{state: state, active: e.Active, notices: p.notices}, e.Serve)
	return types.ProxySession{Networks: e.Networks, Address: e.Addr}, s, nil
}
