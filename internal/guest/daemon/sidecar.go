package daemon

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/endpoint"
	"github.com/ovnd/ovnd/internal/endpoint/sessions"
	"github.com/ovnd/ovnd/internal/guest"
	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/netutil/clientaddr"
	"github.com/ovnd/ovnd/internal/netutil/listeners"
	"github.com/ovnd/ovnd/internal/sidecar"
	"github.com/ovnd/ovnd/internal/util/backoff"
	"github.com/ovnd/ovnd/internal/util/budget"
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

// Sidecars keeps the applications beside a guest registered as instances of their services.
type Sidecars struct {
	all     []*sidecarApp
	stop    context.CancelFunc
	running sync.WaitGroup
}

// A sidecarApp is the application of one service.
type sidecarApp struct {
	b       *Backend
	options *sidecar.Options
	service string
	port    uint16 // replaces the service's first port; 0: none
	state   atomic.Pointer[types.SidecarState]
}

// An instance is one registration of a sidecar.
type instance struct {
	*guest.Replacement
	exposed *endpoint.Exposed
	program *sessions.Program
	ports   []types.ExposedPort
}

// StartSidecars makes applications on localhost instances of services. services has the application's port
// for each name, or 0 if that is the service's. It fails if a manager refuses; a service that does not exist
// yet is waited for. ctx is only for the start.
func (b *Backend) StartSidecars(ctx context.Context, services map[string]uint16, options *sidecar.Options) (*Sidecars, error) {
	running, stop := context.WithCancel(context.Background())
	group := &Sidecars{stop: stop}
	b.services = slices.Sorted(maps.Keys(services))
	for _, name := range b.services {
		s := &sidecarApp{b: b, options: options, service: name, port: services[name]}
		first, err := s.register(ctx)
		if cerrdefs.IsPermissionDenied(err) || cerrdefs.IsInvalidArgument(err) {
			group.Stop()
			return nil, fmt.Errorf("cannot serve %s: %w", name, err)
		}
		s.report(first, false, err)
		group.all = append(group.all, s)
		group.running.Go(func() { s.run(running, first) })
	}
	if len(options.Forwards) > 0 {
		group.running.Go(func() {
			<-running.Done()
			b.awaitDialed(options.Drain())
		})
	}
	return group, nil
}

// awaitDialed waits for the end of the connections that programs have opened.
func (b *Backend) awaitDialed(timeout time.Duration) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	for b.stacks.Dialed() > 0 && ctx.Err() == nil {
		backoff.Sleep(ctx, drainPoll)
	}
}

// Stop drains the instances and the forwards, and returns when they have ended.
func (g *Sidecars) Stop() {
	g.stop()
	g.running.Wait()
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
		state.Task = s.service + "." + s.b.client.Status().Hostname
		state.Listens, state.Warning = in.listens(), in.warning()
	}
	old := s.state.Swap(state)
	changed := old == nil || old.Error != state.Error
	if err != nil && changed {
		s.b.log.Warn("the application is no instance of its service: trying again", "service", s.service, "error", err)
	}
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
		if in != nil {
			err := s.follow(ctx, in)
			in.Close()
			if err = cmp.Or(in.exposed.Close(), err); err != nil {
				s.report(nil, false, err)
			}
		}
		if !backoff.Sleep(ctx, registerInterval) {
			return
		}
		var err error
		if in, err = s.register(ctx); ctx.Err() == nil {
			s.report(in, false, err)
		}
	}
}

// register takes an address, and makes it an instance that is not ready yet.
func (s *sidecarApp) register(ctx context.Context) (*instance, error) {
	ctx, cancel := context.WithTimeout(ctx, registerTimeout)
	defer cancel()
	target, err := s.b.client.Servable(ctx, s.service)
	if err != nil {
		return nil, err
	}
	if len(target.Networks) == 0 {
		return nil, fmt.Errorf("%w: no network", wire.ErrProtocol)
	}
	in := &instance{ports: localPorts(target.Ports, s.port)}
	in.program = sessions.SidecarProgram(in.ports)
	snap, err := s.b.client.Network(ctx, target.Networks[0])
	if err != nil {
		return nil, err
	}
	port, err := s.b.client.Attach(ctx, snap.ID)
	if err != nil {
		return nil, err
	}
	if in.exposed, err = s.b.stacks.Expose(ctx, port, "", in.program.Dial); err != nil {
		return nil, err
	}
	tcp, udp, _ := in.program.Ports()
	if in.Replacement, err = port.Serve(ctx, target.Service, wire.Ports{TCP: tcp, UDP: udp}); err != nil {
		return nil, cmp.Or(in.exposed.Close(), err)
	}
	if in.Warning() != "" {
		s.b.log.Warn("the manager has a warning about this instance", "service", s.service, "warning", in.Warning())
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
	ready, timeouts, told := false, 0, ""
	for {
		err := s.probe(ctx, in)
		if timeouts++; !errors.Is(err, context.DeadlineExceeded) {
			timeouts = 0
		}
		slow := timeouts > 0 && timeouts < probeRetries
		inconclusive := slow || budget.IsShortage(err) // a shortage here says nothing about the application
		tolerated := ready && inconclusive
		if now := err == nil || tolerated; now != ready && ctx.Err() == nil {
			ready = now
			s.setReady(ctx, in, ready)
		}
		if reason := fmt.Sprint(err); err != nil && !ready && reason != told && ctx.Err() == nil {
			told = reason
			s.b.log.Info("the application takes no traffic", "service", s.service, "reason", reason)
		}
		interval := startProbeInterval
		if ready {
			interval = probeInterval
		}
		select {
		case <-time.After(interval):
		case <-in.Done():
			return in.Err()
		case <-ctx.Done():
			s.drain(in, ready)
			return nil
		}
	}
}

func (s *sidecarApp) setReady(ctx context.Context, in *instance, ready bool) {
	state := wire.Starting
	if ready {
		state = wire.Ready
	}
	in.SetState(ctx, state)
	s.report(in, ready, nil)
	s.b.log.Info("the application's health has changed", "service", s.service, "ready", ready)
}

// probe runs the HTTP check, or connects to the application's first TCP port. An application with neither
// counts as healthy.
func (s *sidecarApp) probe(ctx context.Context, in *instance) error {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	var first types.ExposedPort
	if i := slices.IndexFunc(in.ports, func(p types.ExposedPort) bool { return p.Protocol == "tcp" }); i >= 0 {
		first = in.ports[i]
	}
	if check, ok := s.options.Checks[s.service]; ok {
		return check.Run(ctx, first.Target.Port())
	}
	if first.Port == 0 {
		return nil
	}
	conn, err := in.program.Dial(ctx, "tcp", first.Port)
	if err != nil {
		return cmp.Or(ctx.Err(), err)
	}
	_ = conn.Close() // nothing was written
	return nil
}

// drain stops new connections if the instance is ready, and waits for the open ones. That includes the
// application's own, which rules allow only while it is an instance.
func (s *sidecarApp) drain(in *instance, ready bool) {
	ctx, cancel := context.WithTimeout(context.Background(), s.options.Drain())
	defer cancel()
	if ready {
		in.SetState(ctx, wire.Draining)
		backoff.Sleep(ctx, drainDelay)
	}
	for in.exposed.Active()+s.b.stacks.Dialed() > 0 && in.Err() == nil && ctx.Err() == nil {
		backoff.Sleep(ctx, drainPoll)
	}
}
