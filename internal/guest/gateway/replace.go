package gateway

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/control/access"
	"github.com/ovnd/ovnd/internal/endpoint/userstack"
	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/traffic/flowlog/naming"
	"github.com/ovnd/ovnd/internal/util/randomid"
)

// A Dial connects to the program that has taken a service's place. network is "tcp" or "udp". If the
// error wraps [syscall.ECONNREFUSED], the service's tasks get the connection.
type Dial = func(ctx context.Context, network string, port uint16) (net.Conn, error)

// A Replacement leads a service's connections to a program. The manager has a proxy on each of the service's
// networks, which gossip announces as the only backend. So the program itself is on none of them, and can
// open no connection there. Its lease has the proxies' addresses, and keeps others from taking the place.
//
// An instance of a sidecar service is a replacement that displaces nobody: its proxies are backends among others.
type Replacement struct {
	g       *Gateway
	service model.ServiceOutline
	by      holder
	state   wire.State // of an instance; owned by its session
	lease   model.Lease
	proxies []*proxy
	warning string
	notices chan string
	target  netip.Addr                  // of a guest's endpoint
	ports   *atomic.Pointer[wire.Ports] // that lead to target
	// invitation is that of an instance, once it is registered.
	invitation atomic.Pointer[invitation]
	// moves is set for an instance whose guest has promised that; see leaving.go.
	moves         atomic.Bool
	drainingSince atomic.Pointer[time.Time] // nil: it does not drain

	announcing sync.Mutex // held while the proxies are announced again or withdrawn

	ctx  context.Context // its cause is Err
	end  context.CancelCauseFunc
	done chan struct{} // closed when the tasks serve again
}

// A proxy is a replacement's endpoint on one network.
type proxy struct {
	network   model.Network
	record    directory.Endpoint
	stack     *userstack.Stack
	port      atomic.Pointer[dataplane.StackPort]
	turn      atomic.Uint64 // of the round robin over the tasks
	unprotect func()
}

func findService(o *model.Outline, term string) *model.ServiceOutline {
	i := slices.IndexFunc(o.Services, func(s model.ServiceOutline) bool { return s.ID == term || strings.EqualFold(s.Name, term) })
	if i < 0 {
		return nil
	}
	return &o.Services[i]
}

// findReplaceable is like findService, and also finds a service by its alias on the networks of some names,
// or on any if names is nil. It fails if several services have the alias.
func findReplaceable(o *model.Outline, term string, names []string) (*model.ServiceOutline, error) {
	exact := findService(o, term)
	if exact != nil {
		if names == nil || len(sharedNetworks(o, exact, names)) > 0 {
			return exact, nil
		}
	}
	var found []string
	for _, s := range o.Services {
		if slices.ContainsFunc(networksOf(o, &s), func(n model.Network) bool {
			visible := names == nil || slices.Contains(names, n.Name)
			return visible && containsFold(s.Networks[n.ID].Aliases, term)
		}) {
			found = append(found, s.Name)
		}
	}
	switch len(found) {
	case 0:
		return exact, nil
	case 1:
		return findService(o, found[0]), nil
	}
	slices.Sort(found)
	return nil, invalid("%s is an alias of the services %s: give one of these names", term, strings.Join(found, ", "))
}

func containsFold(names []string, name string) bool {
	return slices.ContainsFunc(names, func(other string) bool { return strings.EqualFold(other, name) })
}

// networksOf returns the networks of a service, with the ingress network.
func networksOf(o *model.Outline, s *model.ServiceOutline) []model.Network {
	return slices.DeleteFunc(slices.Clone(o.Networks), func(n model.Network) bool { _, on := s.Networks[n.ID]; return !on })
}

// sharedNetworks returns those of some names of networks that a service is on.
func sharedNetworks(o *model.Outline, s *model.ServiceOutline, names []string) []string {
	own := networksOf(o, s)
	return slices.DeleteFunc(slices.Clone(names), func(name string) bool {
		return !slices.ContainsFunc(own, func(n model.Network) bool { return n.Name == name && !n.Ingress })
	})
}

// checkFree returns an error if somebody other than the guest by has taken a service's place; anybody, if by
// is no guest. Otherwise it returns the lease that is in the way, or nil.
func (g *Gateway) checkFree(o *model.Outline, s *model.ServiceOutline, by holder) (stale *lease, err error) {
	l := g.registry.leaseByName(by.leaseName(s.ID))
	if l == nil {
		return nil, nil
	}
	sameGuest := by.Guest != "" && l.Guest == by.Guest
	if sameGuest || g.isAbandoned(o, l) {
		return l, nil
	}
	return nil, cerrdefs.ErrConflict.WithMessage(fmt.Sprintf("service %s has been replaced by %s since %s: wait until that program has ended",
		s.Name, l.By, l.Created.UTC().Format("Jan 2 15:04 MST")))
}

// isAbandoned reports whether a lease of a manager has no use, because that manager is gone or has restarted.
func (g *Gateway) isAbandoned(o *model.Outline, l *lease) bool {
	if user := g.userOf(l); user != g.cfg.Swarm.NodeID() {
		return isDown(o, user)
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	isStale := l.Created.Before(g.started) || time.Since(l.Created) > 3*storeTimeout
	mayBeAdopted := l.Instance && len(o.Managers) > 1 && time.Since(g.started) < adoptionTime
	return l.ServiceID != "" && g.replacements[l.ID] == nil && isStale && !mayBeAdopted
}

// isDown reports whether a node is down, or no manager any more.
func isDown(o *model.Outline, nodeID string) bool {
	return len(o.Managers) > 0 && !slices.ContainsFunc(o.Managers, func(m model.ManagerOutline) bool { return m.ID == nodeID && !m.Down })
}

// replace takes a service's place. dial gets the replacement for which it connects.
func (g *Gateway) replace(ctx context.Context, o *model.Outline, s *model.ServiceOutline, by holder, dial func(*Replacement) Dial) (*Replacement, error) {
	r := &Replacement{g: g, service: *s, by: by, notices: make(chan string, 1), done: make(chan struct{})}
	networks := networksOf(o, s)
	if len(networks) == 0 {
		return nil, invalid("service %s is on no network and publishes no port in ingress mode, so nothing can lead to another program", s.Name)
	}
	if err := r.takeLease(ctx, o, networks); err != nil {
		return nil, err
	}
	r.ctx, r.end = context.WithCancelCause(context.Background())
	err := r.openProxies(networks, dial)
	if err == nil {
		err = g.addReplacement(r)
	}
	if err != nil {
		r.end(err)
		r.release()
		return nil, err
	}
	g.log.Info("a program serves a service", "service", s.Name, "by", by.By, "instance", by.Instance)
	return r, nil
}

func (r *Replacement) takeLease(ctx context.Context, o *model.Outline, networks []model.Network) error {
	g, s, by := r.g, &r.service, r.by
	ctx, cancel := context.WithTimeout(ctx, 2*storeTimeout)
	defer cancel()
	stale, err := g.checkFree(o, s, by)
	if err != nil {
		return err
	}
	if stale != nil && g.mayAdopt(stale, by, networks) {
		r.lease = stale.Lease
		return nil
	}
	if stale != nil {
		g.removeLease(ctx, stale.ID)
	}
	by.Manager, by.ServiceID, by.Service = g.cfg.Swarm.NodeID(), s.ID, s.Name
	want := model.Lease{Name: by.leaseName(s.ID)}
	want.Data, _ = json.Marshal(by) // it has only plain fields
	for _, n := range networks {
		if n.Ingress {
			want.Ingress = true
		} else {
			want.Networks = append(want.Networks, n.ID)
		}
	}
	r.lease, err = g.cfg.Swarm.CreateLease(ctx, want)
	if cerrdefs.IsAlreadyExists(err) && g.registry.waitFor(ctx, func() bool { return g.registry.leaseByName(want.Name) != nil }) == nil {
		_, taken := g.checkFree(o, s, by) // another manager was quicker
		return cmp.Or(taken, errBehind)
	}
	return leaseError(err)
}

// openProxies opens all proxies, and then announces them.
func (r *Replacement) openProxies(networks []model.Network, dial func(*Replacement) Dial) error {
	for _, n := range networks {
		addr, on := r.lease.Addrs[n.ID], r.service.Networks[n.ID]
		p := &proxy{network: n, record: directory.Endpoint{
			ID: randomid.New(), Name: r.service.Name + "." + hostLabel(r.by.By) + directory.GuestSuffix, Addr: addr.Addr(), MAC: encap.EndpointMAC(addr.Addr()),
			ServiceID: r.service.ID, ServiceName: r.service.Name, VIP: on.VIP, Aliases: on.Aliases, Way: r.service.Way, Balance: r.service.Balance,
			Replaces: !r.by.Instance, Pending: r.by.Instance,
		}}
		if n.Ingress {
			p.record.Ports = r.service.Ports
		}
		if err := p.open(r.g, addr, &r.service); err != nil {
			return fmt.Errorf("network %s: %w", n.Name, err)
		}
		r.proxies = append(r.proxies, p)
	}
	forward := dial(r)
	for _, p := range r.proxies {
		if r.by.Instance { // instances that passed refused connections on would pass them in a circle
			p.stack.Forward(forward)
		} else {
			p.stack.Forward(p.orTasks(forward, r.g.cfg.Store))
		}
		if err := r.g.cfg.Networks.AddEndpoint(p.network.ID, p.record); err != nil {
			return fmt.Errorf("network %s: %w", p.network.Name, err)
		}
	}
	r.warning = r.caveats()
	if r.warning != "" {
		r.notices <- "warning: " + r.warning
	}
	return nil
}

func (p *proxy) open(g *Gateway, addr netip.Prefix, service *model.ServiceOutline) error {
	snap, err := g.cfg.Networks.Acquire(p.network)
	if err != nil {
		return err
	}
	defer g.cfg.Networks.Release(p.network.ID)
	p.stack, err = userstack.New(userstack.Config{Addr: addr, MTU: snap.MTU, Send: func(frames [][]byte) {
		if port := p.port.Load(); port != nil { // it sends nothing before
			port.Inject(frames)
		}
	}})
	if err != nil {
		return err
	}
	p.unprotect = g.cfg.Networks.Rules().Protect(p.network.ID, addr.Addr(), access.Service{
		ID: service.ID, HadRules: service.HasRules, Published: p.record.Ports, Connections: p.stack.Connections,
	})
	owner := &naming.Owner{Identity: func() naming.Identity { return naming.OfService(service.Name) }, Forwards: true}
	port, err := g.openPort(p.network, &p.record, dataplane.StackPortConfig{
		Meter: g.cfg.Networks.Meter(p.network.ID, addr.Addr(), owner), Deliver: p.stack.Deliver,
	})
	if err != nil {
		p.unprotect()
		p.stack.Close()
		return err
	}
	p.port.Store(port)
	return nil
}

// addReplacement starts the goroutine that releases a replacement when it ends.
func (g *Gateway) addReplacement(r *Replacement) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.ctx.Err() != nil {
		return cerrdefs.ErrUnavailable.WithMessage("the node stops")
	}
	g.replacements[r.lease.ID] = r
	g.connections.Go(func() {
		<-r.ctx.Done()
		r.release()
	})
	return nil
}

func (g *Gateway) allReplacements() []*Replacement {
	g.mu.Lock()
	defer g.mu.Unlock()
	return slices.Collect(maps.Values(g.replacements))
}

// leaseRemoved ends the replacement of a lease, if this manager has it.
func (g *Gateway) leaseRemoved(id string) {
	g.mu.Lock()
	r := g.replacements[id]
	g.mu.Unlock()
	if r != nil {
		r.end(fmt.Errorf("another manager has given service %s back to its tasks", r.service.Name))
	}
}

// checkService ends the replacement if its service is gone, or no longer has these addresses and ports.
func (r *Replacement) checkService(o *model.Outline) {
	switch s := findService(o, r.service.ID); {
	case s == nil:
		r.end(fmt.Errorf("service %s was removed", r.service.Name))
	case r.by.Instance && !s.Sidecar:
		r.end(fmt.Errorf("service %s runs tasks of its own now", r.service.Name))
	case !reflect.DeepEqual(s.Networks, r.service.Networks) || !slices.Equal(s.Ports, r.service.Ports):
		r.end(fmt.Errorf("the networks or ports of service %s have changed: start the program again", r.service.Name))
	case r.by.Instance && !slices.Equal(sidecarPorts(s), sidecarPorts(&r.service)):
		r.end(fmt.Errorf("the ports of service %s have changed", r.service.Name))
	}
}

func (r *Replacement) release() {
	g := r.g
	r.announcing.Lock()
	for _, p := range r.proxies {
		g.withdraw(p.network.ID, &p.record)
	}
	r.announcing.Unlock()
	for _, p := range r.proxies {
		p.stack.Close() // first: its resets leave through the port
		g.closePort(p.network.ID, p.port.Load())
		p.unprotect()
	}
	l := g.registry.leaseByID(r.lease.ID)
	isAdopted := l != nil && r.by.Instance && errors.Is(r.Err(), errSuperseded) && g.userOf(l) != g.cfg.Swarm.NodeID()
	if g.cfg.Swarm.HasLeader() && !isAdopted {
		g.removeLease(g.ctx, r.lease.ID)
	}
	g.mu.Lock()
	delete(g.replacements, r.lease.ID)
	g.mu.Unlock()
	close(r.done)
	g.log.Info("a program no longer serves a service", "service", r.service.Name, "by", r.by.By, "error", r.Err())
}

// Active returns the number of open connections and UDP flows.
func (r *Replacement) Active() (n int) {
	for _, p := range r.proxies {
		n += p.stack.Forwarded()
	}
	return n
}

// Notices returns a channel that says which connections still go to the tasks, if there are any.
func (r *Replacement) Notices() <-chan string { return r.notices }

// Done returns a channel that is closed when the replacement has ended.
func (r *Replacement) Done() <-chan struct{} { return r.done }

// Err returns why the replacement ends, or nil.
func (r *Replacement) Err() error { return context.Cause(r.ctx) }

var errProgramEnded = errors.New("the program has ended")

// Close returns when the service's tasks serve again.
func (r *Replacement) Close() {
	r.end(errProgramEnded)
	<-r.done
}
