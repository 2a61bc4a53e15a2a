package daemon

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/guest"
	"github.com/ovnd/ovnd/internal/guest/endpoint"
	"github.com/ovnd/ovnd/internal/guest/endpoint/sessions"
	"github.com/ovnd/ovnd/internal/guest/sidecar"
	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/proc/budget"
	"github.com/ovnd/ovnd/internal/tcp/clientaddr"
	"github.com/ovnd/ovnd/internal/tcp/listeners"
)

const (
	// The health check connects to the application, or asks it by HTTP. A refusal counts at once, a timeout after probeRetries in a row.
	probeInterval      = time.Second
	startProbeInterval = 250 * time.Millisecond
	probeTimeout       = 2 * time.Second
	probeRetries       = 3

	// An instance that stops accepts connections for drainDelay, until all nodes know. It then waits for its open
	// connections, up to the drain timeout in all.
	drainDelay = time.Second
	drainPoll  = 50 * time.Millisecond

	// registerTimeout limits one attempt to become an instance, and registerInterval is the time between two.
	registerTimeout  = 20 * time.Second
	registerInterval = 2 * time.Second
)

// Sidecars keeps the applications beside a guest registered as instances of their services, on one link.
type Sidecars struct {
	all     []*sidecarApp
	running sync.WaitGroup
	left    atomic.Int32 // applications that have not ended

	// The instances drain when serving ends. They stay while held is set, and end with waiting at the latest.
	serving, waiting context.Context
	drain, cutOff    context.CancelFunc
	held             atomic.Bool
}

// A sidecarApp is the application of one service.
type sidecarApp struct {
	*link
	log     *slog.Logger
	options *sidecar.Options
	service string
	port    uint16 // replaces the service's first port; 0: none
	state   atomic.Pointer[types.SidecarState]
	noRoom  atomic.Pointer[error] // the error of state, if something is full
}

// An instance is one registration of a sidecar.
type instance struct {
	*guest.Replacement
	exposed []*endpoint.Exposed
	program *sessions.Program
	ports   []types.ExposedPort
	udp     sidecar.UDPCheck
}

// StartSidecars makes applications on localhost instances of services. services has the application's port
// for each name, or 0 if that is the service's. It fails if a manager refuses; a service that does not exist
// yet is waited for. ctx is only for the start.
func (b *Backend) StartSidecars(ctx context.Context, services map[string]uint16) error {
	b.services = services
	return b.startApps(ctx, b.link())
}

func newSidecars() *Sidecars {
	g := new(Sidecars)
	g.serving, g.drain = context.WithCancel(context.Background())
	g.waiting, g.cutOff = context.WithCancel(context.Background())
	return g
}

// startApps registers all applications on a link, and keeps trying for those that fail. It returns the first refusal
// that waiting is unlikely to mend. Further calls do nothing.
func (b *Backend) startApps(ctx context.Context, l *link) (refusal error) {
	g := l.sidecars
	for _, name := range slices.Sorted(maps.Keys(b.services))[len(g.all):] {
		s := &sidecarApp{link: l, log: b.log, options: &b.options, service: name, port: b.services[name]}
		first, err := s.register(ctx)
		if cerrdefs.IsPermissionDenied(err) && !cerrdefs.IsResourceExhausted(err) || cerrdefs.IsInvalidArgument(err) {
			refusal = cmp.Or(refusal, fmt.Errorf("cannot serve %s: %w", name, err))
		}
		s.report(first, false, err)
		g.all = append(g.all, s)
		g.left.Add(1)
		g.running.Go(func() {
			defer g.left.Add(-1)
			s.run(g.serving, first)
		})
	}
	return refusal
}

// stopAfter drains the instances, and returns when they have ended. They stay for the delay, because rules allow the
// application's own connections only while it is an instance. They end with ctx at the latest.
func (g *Sidecars) stopAfter(ctx context.Context, delay time.Duration) {
	defer context.AfterFunc(ctx, g.cutOff)()
	g.held.Store(true)
	g.drain()
	backoff.Sleep(ctx, delay)
	g.held.Store(false)
	g.running.Wait()
}

// Stop ends the instances at once.
func (g *Sidecars) Stop() {
	g.drain()
	g.cutOff()
	g.running.Wait()
}

func (g *Sidecars) hasEnded() bool { return g.left.Load() == 0 }

// covers returns an error unless each application is as far in g as in other: an instance, or one that gets connections.
func (g *Sidecars) covers(other *Sidecars) error {
	own := g.States()
	for i, state := range other.States() {
		if state.Ready && !own[i].Ready || state.Error == "" && own[i].Error != "" {
			return fmt.Errorf("cannot serve %s: %s", state.Service, cmp.Or(own[i].Error, "the instance is not ready yet"))
		}
	}
	return nil
}

// States says whether each application gets connections.
func (g *Sidecars) States() []types.SidecarState {
	states := make([]types.SidecarState, len(g.all))
	for i, s := range g.all {
		states[i] = *s.state.Load()
	}
	return states
}

// report records the state for status, and logs a new error. in is nil if err is not.
func (s *sidecarApp) report(in *instance, ready bool, err error) {
	state := &types.SidecarState{Service: s.service, Ready: ready}
	if err != nil {
		state.Error = err.Error()
	} else {
		state.Task = s.service + "." + s.client.Status().Hostname
		state.Listens, state.Warning = in.listens(), in.warning()
	}
	if cerrdefs.IsResourceExhausted(err) {
		s.noRoom.Store(&err)
	} else {
		s.noRoom.Store(nil)
	}
	old := s.state.Swap(state)
	changed := old == nil || old.Error != state.Error
	if err != nil && changed {
		s.log.Warn("the application is no instance of its service: trying again", "service", s.service, "error", err)
	}
}

// close ends an instance. If one of its addresses was lost before, it returns why.
func (in *instance) close() (lost error) {
	for _, e := range in.exposed {
		lost = cmp.Or(lost, e.Close())
	}
	in.Close()
	return lost
}

// hasClients reports whether the application still serves a connection or a UDP flow. A flow has no end of its own, and
// load balancers keep an answered one here as long as the instance exists. So flows do not count once their ports are closed.
func (in *instance) hasClients() bool {
	return slices.ContainsFunc(in.exposed, func(e *endpoint.Exposed) bool {
		return e.HasConnections() || e.Active() > 0 && !in.udp.IsClosed()
	})
}

func (in *instance) listens() string {
	if len(in.ports) == 0 {
		return "no port"
	}
	return fmt.Sprint("localhost:", in.ports[0].Target.Port())
}

// warning returns the manager's warning, and says if the application takes its clients for localhost.
func (in *instance) warning() string {
	texts := []string{in.Warning()}
	for _, p := range in.ports {
		to, _ := in.program.Target(p.Protocol, p.Port) // it has these ports
		if from, ok := clientaddr.Find().For(to.Addr()); !ok {
			texts = append(texts, fmt.Sprintf("the application sees all clients as %s, because the machine has no other address of that family: let it listen on 127.0.0.1", from))
			break
		}
	}
	return strings.Trim(strings.Join(texts, "; "), "; ")
}

// run serves until ctx ends. It registers again when an instance ends, as after a change of the service's
// ports. in may be nil.
func (s *sidecarApp) run(ctx context.Context, in *instance) {
	for {
		pause := registerInterval
		if in != nil {
			began := time.Now()
			err := s.follow(ctx, in)
			if time.Since(began) > registerInterval { // it has worked, so nothing speaks against the next one
				pause = 0
			}
			if err = cmp.Or(in.close(), err); err != nil {
				s.report(nil, false, err)
			}
		}
		if !backoff.Sleep(ctx, pause) || ctx.Err() != nil {
			return
		}
		var err error
		if in, err = s.register(ctx); ctx.Err() == nil {
			s.report(in, false, err)
		}
	}
}

// register makes the application an instance that is not ready yet.
func (s *sidecarApp) register(ctx context.Context) (*instance, error) {
	ctx, cancel := context.WithTimeout(ctx, registerTimeout)
	defer cancel()
	target, err := s.client.Servable(ctx, s.service)
	if err != nil {
		return nil, err
	}
	in := &instance{ports: localPorts(target.Ports, s.port)}
	in.program = sessions.SidecarProgram(in.ports)
	for _, p := range in.ports {
		if p.Protocol == "udp" {
			in.udp.Add(p.Target.Port())
		} else {
			in.udp.HasTCP = true
		}
	}
	tcp, udp, _ := in.program.Ports()
	var addrs []*guest.Endpoint
	if in.Replacement, addrs, err = s.client.Serve(ctx, target, wire.Ports{TCP: tcp, UDP: udp}); err != nil {
		return nil, err
	}
	for _, addr := range addrs {
		exposed, err := s.stacks.Expose(ctx, addr, "", in.program.Dial)
		if err != nil {
			return nil, cmp.Or(in.close(), err)
		}
		in.exposed = append(in.exposed, exposed)
	}
	if in.Warning() != "" {
		s.log.Warn("the manager has a warning about this instance", "service", s.service, "warning", in.Warning())
	}
	return in, nil
}

// localPorts maps a service's ports to the same ones on localhost. named, unless it is 0, replaces the first.
func localPorts(declared []wire.ServicePort, named uint16) (ports []types.ExposedPort) {
	if len(declared) == 0 && named != 0 {
		declared = []wire.ServicePort{{Protocol: "tcp", Port: named}}
	}
	for _, p := range declared {
		local := p.Port
		if named != 0 && p.Port == declared[0].Port {
			local = named
		}
		ports = append(ports, types.ExposedPort{Port: p.Port, Protocol: p.Protocol, Target: netip.AddrPortFrom(listeners.Localhost[0], local), Localhost: true})
	}
	return ports
}

// follow keeps an instance's state in step with the application's health. It returns why the instance has
// ended, or drains it and returns nil when ctx ends.
func (s *sidecarApp) follow(ctx context.Context, in *instance) error {
	state, timeouts, told := wire.Starting, 0, ""
	for {
		err := s.probe(ctx, in)
		if timeouts++; !errors.Is(err, context.DeadlineExceeded) {
			timeouts = 0
		}
		slow := timeouts > 0 && timeouts < probeRetries
		inconclusive := slow || budget.IsShortage(err) // a shortage here says nothing about the application
		if now := stateAfter(err); now != state && !inconclusive && ctx.Err() == nil {
			state = now
			s.setState(ctx, in, state)
		}
		if reason := fmt.Sprint(err); err != nil && state == wire.Starting && reason != told && ctx.Err() == nil {
			told = reason
			s.log.Info("the application takes no traffic", "service", s.service, "reason", reason)
		}
		interval := startProbeInterval
		if state == wire.Ready {
			interval = probeInterval
		}
		select {
		case <-time.After(interval):
		case <-in.Done():
			return in.Err()
		case <-ctx.Done():
			s.drainInstance(in, state != wire.Starting)
			return nil
		}
	}
}

// stateAfter returns the state for the result of a probe.
func stateAfter(err error) wire.State {
	switch {
	case err == nil:
		return wire.Ready
	case errors.Is(err, sidecar.ErrOnlyTCP):
		return wire.ReadyForTCP
	}
	return wire.Starting
}

func (s *sidecarApp) setState(ctx context.Context, in *instance, state wire.State) {
	ready := state == wire.Ready
	in.SetState(ctx, state)
	s.report(in, ready, nil)
	s.log.Info("the application's health has changed", "service", s.service, "ready", ready)
}

// probe runs the HTTP check, or connects to the application's first TCP port and looks for its UDP sockets.
// An application without ports counts as healthy, and one whose forwards have no address does not.
func (s *sidecarApp) probe(ctx context.Context, in *instance) error {
	if err := s.link.noRoom.Load(); err != nil {
		return *err
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	var first types.ExposedPort
	if i := slices.IndexFunc(in.ports, func(p types.ExposedPort) bool { return p.Protocol == "tcp" }); i >= 0 {
		first = in.ports[i]
	}
	if check, ok := s.options.Checks[s.service]; ok {
		return check.Run(ctx, first.Target.Port())
	}
	if first.Port != 0 {
		conn, err := in.program.Dial(ctx, "tcp", first.Port)
		if err != nil {
			return cmp.Or(ctx.Err(), err)
		}
		_ = conn.Close() // nothing was written
	}
	return in.udp.Run(time.Now())
}

// drainInstance stops new connections if the instance is ready, and waits for the open ones. That includes the
// application's own, which rules allow only while it is an instance.
func (s *sidecarApp) drainInstance(in *instance, ready bool) {
	ctx := s.sidecars.waiting
	in.SetState(ctx, wire.Draining)
	if ready {
		backoff.Sleep(ctx, drainDelay)
	}
	isNeeded := func() bool { return s.sidecars.held.Load() || s.stacks.Dialed() > 0 || in.hasClients() }
	for isNeeded() && in.Err() == nil && ctx.Err() == nil {
		backoff.Sleep(ctx, drainPoll)
	}
}
