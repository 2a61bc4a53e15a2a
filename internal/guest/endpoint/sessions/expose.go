package sessions

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/apiserver/apicore"
	"github.com/ovnd/ovnd/internal/tcp/listeners"
)

// An ExposeConfig says on which network, and under which name, a program is exposed.
type ExposeConfig struct {
	// Network is a name, ID or prefix. Empty means the only network, or with Replace the service's.
	Network string
	Name    string // the DNS name; empty: none
	Replace bool   // Name is a service, and the program gets the connections instead of its tasks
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
	program, err := ExposedProgram(req)
	if err != nil {
		return types.ProxySession{}, nil, err
	}
	cfg := ExposeConfig{Name: req.Name, Replace: req.Replace, Program: program}
	if len(req.Networks) > 0 {
		cfg.Network = req.Networks[0]
	}
	e, err := h.cfg.Expose(ctx, cfg)
	if err != nil {
		return types.ProxySession{}, nil, err
	}
	answer, s := h.startExposure(cfg, e)
	return answer, s, nil
}

// A ReplaceConfig describes a service, and the command that takes its place.
type ReplaceConfig struct {
	Request types.ReplaceRequest
	Target  types.ReplaceTarget
	Ports   []string // that the service declares, such as "80/tcp"
	Sandbox *Sandbox // nil: the command is an ordinary process
}

// Replace makes a command take a service's place, at the ports that it serves.
func (h *Hub) Replace(ctx context.Context, cfg ReplaceConfig) (types.ProxySession, apicore.ProxySession, error) {
	program, err := replacingProgram(cfg)
	if err != nil {
		return types.ProxySession{}, nil, err
	}
	expose := ExposeConfig{Name: cfg.Target.Service, Replace: true, Program: program}
	if len(cfg.Target.Networks) > 0 {
		expose.Network = cfg.Target.Networks[0]
	}
	e, err := h.cfg.Expose(ctx, expose)
	if err != nil {
		return types.ProxySession{}, nil, err
	}
	if program.command != nil {
		e.Serve = h.watching(program, cfg.Sandbox, e.Serve)
	}
	answer, s := h.startExposure(expose, e)
	return answer, s, nil
}

func replacingProgram(cfg ReplaceConfig) (*Program, error) {
	named := strings.FieldsFunc(cfg.Request.Ports, func(r rune) bool { return r == ',' })
	c := &command{service: cfg.Target.Service, declared: parsePorts(slices.Concat(cfg.Ports, named)), changed: make(chan struct{}, 1)}
	switch {
	case len(parsePorts(named)) < len(named):
		return nil, invalid("invalid ports %q: want NUMBER/tcp or NUMBER/udp", cfg.Request.Ports)
	case cfg.Sandbox != nil:
		c.list, c.connect = cfg.Sandbox.Listeners, cfg.Sandbox.Dial
	case cfg.Request.Reporter.IsValid() && !cfg.Request.Reporter.Addr().IsLoopback():
		return nil, invalid("invalid reporter %s: want a loopback address", cfg.Request.Reporter)
	case cfg.Request.Reporter.IsValid():
		c.list, c.connect = func() ([]listeners.Socket, error) { return listeners.Ask(cfg.Request.Reporter) }, dialMachine
	default:
		return localhostProgram(c.service, c.declared)
	}
	p := newProgram(true)
	p.command = c
	return p, nil
}

var errCommandEnded = errors.New("the command has ended")

// watching returns a function that calls serve, and meanwhile follows a command's sockets. box may be nil.
func (h *Hub) watching(p *Program, box *Sandbox, serve func(context.Context) error) func(context.Context) error {
	return func(ctx context.Context) error {
		ctx, cancel := context.WithCancelCause(ctx)
		local := &localPorts{command: p.command, notices: p.notices, log: h.cfg.Log, open: make(map[uint16]*localPort)}
		defer local.serving.Wait()
		defer cancel(nil)
		if box == nil {
			local.serving.Go(func() { p.command.watch(ctx, machineInterval, func([]listeners.Socket) {}) })
			return serve(ctx)
		}
		local.serving.Go(func() {
			p.command.watch(ctx, sandboxInterval, func(sockets []listeners.Socket) { local.update(ctx, sockets) })
		})
		local.serving.Go(func() {
			select {
			case <-box.Ended:
				cancel(errCommandEnded)
			case <-ctx.Done():
			}
		})
		return cmp.Or(serve(ctx), context.Cause(ctx))
	}
}

func (h *Hub) startExposure(cfg ExposeConfig, e Exposure) (types.ProxySession, *Session) {
	kind, name := "expose", cfg.Name
	if cfg.Replace {
		kind = "replace"
	}
	if e.Addr.IsValid() {
		name += " (" + e.Addr.String() + ")"
	}
	p := cfg.Program
	state := types.ProxyState{
		Kind: kind, Listen: strings.TrimSpace(name + " " + strings.Join(p.portNames(), ", ")), Networks: e.Networks,
		Target: cmp.Or(strings.Join(sortedTexts(maps.Values(p.targets)), ", "), "the command of ovnd run"),
	}
	s := h.start(&Session{state: state, active: e.Active, notices: p.notices}, e.Serve)
	return types.ProxySession{Networks: e.Networks, Address: e.Addr, Ports: p.portNames()}, s
}
