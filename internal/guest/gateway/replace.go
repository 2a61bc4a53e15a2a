package gateway

import (
	"cmp"
	"context"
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

	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/model"
)

// A Dial connects to the program that has taken a service's place. network is "tcp" or "udp". If the
// error wraps [syscall.ECONNREFUSED], the service's tasks get the connection.
type Dial = func(ctx context.Context, network string, port uint16) (net.Conn, error)

// A Replacement leads a service's connections to a program. The manager has a proxy on each of the service's
// networks, which gossip announces as the only backend. So the program itself is on none of them, and can
// open no connection there. Its lease has the proxies' addresses, and keeps others from taking the place.
//
// An instance of a sidecar service is a replacement that displaces nobody: its proxies are backends among others.
// A direct instance needs no proxying: see direct.go.
type Replacement struct {
	g       *Gateway
	service model.ServiceOutline
	by      holder
	guest   *session     // nil for a program of the manager
	direct  *servedPorts // nil: it is no direct instance
	state   *wire.State  // that gossip has, or nil; owned by its session
	lease   model.Lease
	proxies []*proxy
	warning string
	notices chan string
	target  netip.Addr                 // of a guest's endpoint
	ports   atomic.Pointer[wire.Ports] // that lead to target

	announcing sync.Mutex // held while the proxies are announced again or withdrawn

	ctx  context.Context // its cause is Err
	end  context.CancelCauseFunc
	done chan struct{} // closed when the tasks serve again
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
	if l.Manager != g.cfg.Swarm.NodeID() {
		return isDown(o, l.Manager)
	}
	// A new lease has no replacement until createLease returns, which may take 2*storeTimeout.
	isStale := l.Created.Before(g.started) || time.Since(l.Created) > 3*storeTimeout
	return l.ServiceID != "" && g.replacement(l.ID) == nil && isStale
}

// isDown reports whether a node is down, or no manager any more.
func isDown(o *model.Outline, nodeID string) bool {
	return len(o.Managers) > 0 && !slices.ContainsFunc(o.Managers, func(m model.ManagerOutline) bool { return m.ID == nodeID && !m.Down })
}

func (g *Gateway) newReplacement(s *model.ServiceOutline, by holder) *Replacement {
	return &Replacement{g: g, service: *s, by: by, notices: make(chan string, 1), done: make(chan struct{})}
}

// start takes the service's place. dial is nil for a direct instance. An instance is announced with its first state.
func (r *Replacement) start(ctx context.Context, o *model.Outline, dial Dial) (*Replacement, error) {
	g, s, by := r.g, &r.service, r.by
	networks := networksOf(o, s)
	if len(networks) == 0 {
		return nil, invalid("service %s is on no network and publishes no port in ingress mode, so it has no traffic that another program could take over", s.Name)
	}
	if err := r.takeLease(ctx, networks); err != nil {
		return nil, err
	}
	r.ctx, r.end = context.WithCancelCause(context.Background())
	err := r.openProxies(networks, dial)
	if err == nil && !by.Instance {
		err = r.setState(wire.Ready)
	}
	if err == nil {
		err = g.addReplacement(r)
	}
	if err != nil {
		r.end(err)
		r.release()
		return nil, err
	}
	if r.warning = r.caveats(); r.warning != "" {
		r.notices <- "warning: " + r.warning
	}
	g.log.Info("a program has begun to serve a service", "service", s.Name, "by", by.By, "instance", by.Instance)
	return r, nil
}

// takeLease gets the addresses of the proxies. An instance goes on with the lease that it has had at any manager.
func (r *Replacement) takeLease(ctx context.Context, networks []model.Network) (err error) {
	g, s, by := r.g, &r.service, r.by
	by.Manager, by.ServiceID, by.Service = g.cfg.Swarm.NodeID(), s.ID, s.Name
	name := by.leaseName(s.ID)
	if l := g.registry.leaseByName(name); l != nil && (!by.Instance || !l.isFor(networks)) {
		if err := r.removeStaleLease(ctx); err != nil {
			return err
		}
	}
	l := g.registry.leaseByName(name)
	if l == nil || l.Addrs == nil {
		if l, err = g.createLease(ctx, name, by, networks, r.guest); err != nil {
			return err
		}
	}
	if isOwn := by.Instance || l.holder == by; !isOwn || !l.isFor(networks) || g.replacement(l.ID) != nil {
		_, taken := g.checkFree(g.views.outline(), s, by) // somebody else was quicker
		return cmp.Or(taken, errBehind)
	}
	r.lease = l.Lease
	return nil
}

// removeStaleLease removes the lease that is in the way, or returns why that has to stay.
func (r *Replacement) removeStaleLease(ctx context.Context) error {
	g := r.g
	if err := g.catchUp(ctx); err != nil {
		return err
	}
	o := g.cfg.Swarm.Outline()
	if now := findService(o, r.service.ID); now == nil || !reflect.DeepEqual(now.Networks, r.service.Networks) {
		return errBehind // the lease may be right
	}
	stale, err := g.checkFree(o, &r.service, r.by)
	if stale != nil {
		g.removeLease(ctx, stale.ID)
	}
	return err
}

// isFor reports whether a lease has an address on exactly these networks, or has just been asked for.
func (l *lease) isFor(networks []model.Network) bool {
	if l.Addrs == nil {
		return time.Since(l.Created) < returnTime
	}
	return len(l.Addrs) == len(networks) && !slices.ContainsFunc(networks, func(n model.Network) bool { return !l.Addrs[n.ID].IsValid() })
}

// addReplacement starts the goroutine that releases a replacement when it ends.
func (g *Gateway) addReplacement(r *Replacement) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.ctx.Err() != nil {
		return cerrdefs.ErrUnavailable.WithMessage("the node is stopping")
	}
	g.replacements[r.lease.ID] = r
	g.connections.Go(func() {
		<-r.ctx.Done()
		r.release()
	})
	return nil
}

// replacement returns the replacement or instance that uses a lease at this manager, or nil.
func (g *Gateway) replacement(leaseID string) *Replacement {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.replacements[leaseID]
}

func (g *Gateway) allReplacements() []*Replacement {
	g.mu.Lock()
	defer g.mu.Unlock()
	return slices.Collect(maps.Values(g.replacements))
}

// leaseRemoved ends the replacement of a lease, if this manager has it.
func (g *Gateway) leaseRemoved(id string) {
	if r := g.replacement(id); r != nil {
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

// checkInvitation ends a guest's replacement if its invitation does not allow it.
func (r *Replacement) checkInvitation(inv *invitation) {
	allowed := inv.Replace
	if r.by.Instance {
		allowed = inv.Services
	}
	isInvited := func(p *proxy) bool { return slices.Contains(inv.Networks, p.network.Name) }
	if !containsFold(allowed, r.service.Name) || !slices.ContainsFunc(r.proxies, isInvited) {
		r.end(fmt.Errorf("invitation %s is not for service %s", inv.Name, r.service.Name))
	}
}

// release closes the proxies. An instance keeps its lease: by that, rules know the guest's own connections as the
// service's, and its next session or manager finds its addresses.
func (r *Replacement) release() {
	g := r.g
	r.closeProxies()
	if r.by.Instance {
		r.guest.instancesChanged.Store(new(time.Now()))
		g.upkeep.wake() // it may have ended for good
	} else if g.cfg.Swarm.HasLeader() {
		g.removeLease(g.ctx, r.lease.ID)
	}
	g.mu.Lock()
	delete(g.replacements, r.lease.ID)
	g.mu.Unlock()
	close(r.done)
	g.log.Info("a program no longer serves a service", "service", r.service.Name, "by", r.by.By, "error", r.Err())
}

// Active returns the number of connections and UDP flows that the manager proxies.
func (r *Replacement) Active() (n int) {
	for _, p := range r.proxies {
		if stack := p.stack.Load(); stack != nil {
			n += stack.Forwarded()
		}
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
