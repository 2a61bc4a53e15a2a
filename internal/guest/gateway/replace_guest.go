package gateway

import (
	"context"
	"net"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/wakeup"
)

// replacingSilence gives a service back to its tasks: the guest has missed three keep-alives.
const replacingSilence = 4 * wire.ReplacingKeepAlive

// replaceable returns a service whose place the guest may take. Other services are all alike to it.
func (s *session) replaceable(name string) (*model.Outline, *model.ServiceOutline, *wire.Target, error) {
	o := s.g.views.outline()
	service, err := findReplaceable(s.inv().seenOutline(o), name, s.inv().Networks)
	if containsFold(s.inv().Replace, name) {
		service, err = findService(o, name), nil
	} else if err == nil && (service == nil || !containsFold(s.inv().Replace, service.Name)) {
		allowed := "no service"
		if len(s.inv().Replace) > 0 {
			allowed = "only " + strings.Join(s.inv().Replace, ", ")
		}
		return nil, nil, nil, refusal(wire.CodeDenied, "invitation %s lets its guests replace %s: ask for one with --replace %s", s.inv().Name, allowed, name)
	}
	if err != nil {
		return nil, nil, nil, err
	}
	if service == nil || len(sharedNetworks(o, service, s.inv().Networks)) == 0 {
		return nil, nil, nil, notFound("service %s does not exist on the networks of invitation %s now", name, s.inv().Name)
	}
	if _, err := s.g.checkFree(o, service, holder{Guest: s.guestID}); err != nil {
		return nil, nil, nil, err
	}
	return o, service, &wire.Target{Service: service.Name, Networks: sharedNetworks(o, service, s.inv().Networks), Partial: true}, nil
}

func (s *session) inquire(name string) (*wire.Target, error) {
	_, service, target, err := s.replaceable(name)
	if err != nil {
		return nil, err
	}
	target.Env = service.Env
	return target, nil
}

// replace leads a service's connections to one of the guest's endpoints.
func (s *session) replace(req *wire.Replace) (*wire.Target, error) {
	o, service, target, err := s.replaceable(req.Service)
	if err != nil {
		return nil, err
	}
	r, err := s.route(o, service, req, false)
	if err != nil {
		return nil, err
	}
	target.Warning = r.warning
	return target, nil
}

// route returns the guest's replacement or instance of a service, with the request's ports. It starts one if
// there is none. A direct instance has no endpoint, and starts again if its ports change.
func (s *session) route(o *model.Outline, service *model.ServiceOutline, req *wire.Replace, instance bool) (*Replacement, error) {
	ep, target := s.endpoints[req.Endpoint], netip.Addr{}
	// By ID: a network of the same name may have been created since the endpoint's was removed.
	if !instance && ep != nil && slices.ContainsFunc(networksOf(o, service), func(n model.Network) bool { return n.ID == ep.network.ID }) {
		target = ep.addr.Addr()
	} else if !instance {
		return nil, invalid("a program that replaces service %s has to be on one of its networks: %s", service.Name,
			strings.Join(sharedNetworks(o, service, s.inv().Networks), ", "))
	}
	if old := s.replacements[service.Name]; old != nil && old.Err() == nil {
		if old.by.Instance != instance {
			return nil, refusal(wire.CodeConflict, "a guest cannot both replace service %s and be an instance of it: use another guest", service.Name)
		}
		if old.target != target {
			return nil, refusal(wire.CodeConflict, "this guest has replaced service %s already: stop that program first, or give all ports to one command", service.Name)
		}
		if !instance || reflect.DeepEqual(old.direct, newServedPorts(req.Ports)) {
			old.ports.Store(&req.Ports)
			return old, nil
		}
	}
	s.restore(service.Name)
	r := s.g.newReplacement(service, holder{Guest: s.guestID, By: s.name, Instance: instance})
	r.guest, r.target = s, target
	s.instancesChanged.Store(new(time.Now()))
	r.ports.Store(&req.Ports)
	if instance {
		r.direct = newServedPorts(req.Ports)
		return s.start(r, o, nil)
	}
	return s.start(r, o, ep.dialer(r))
}

// start is [Replacement.start] for a replacement of the guest.
func (s *session) start(r *Replacement, o *model.Outline, dial Dial) (*Replacement, error) {
	if _, err := r.start(s.ctx, o, dial); err != nil {
		return nil, err
	}
	s.replacements[r.service.Name] = r
	s.indexPorts()
	for _, own := range s.endpoints {
		s.protect(own, r)
	}
	s.g.connections.Go(func() { s.watchReplacement(r) })
	return r, nil
}

// dialer connects to some ports of the endpoint, from the replacement's proxy on its network.
func (ep *endpoint) dialer(r *Replacement) Dial {
	return func(ctx context.Context, network string, port uint16) (net.Conn, error) {
		taken := r.ports.Load().TCP
		if network == "udp" {
			taken = r.ports.Load().UDP
		}
		if taken != nil && !slices.Contains(taken, port) {
			return nil, syscall.ECONNREFUSED
		}
		from := r.proxies[slices.IndexFunc(r.proxies, func(p *proxy) bool { return p.network.ID == ep.network.ID })]
		return from.stack.Load().DialContext(ctx, network, netip.AddrPortFrom(ep.addr.Addr(), port))
	}
}

// watchReplacement ends the session of a guest that falls silent, and a replacement with its session,
// whatever the session's own goroutine is busy with.
func (s *session) watchReplacement(r *Replacement) {
	began := time.Now()
	for {
		silence := min(s.link.Silence(), time.Since(began))
		if silence >= replacingSilence {
			s.end(errSilent)
		}
		due := time.Now().Add(replacingSilence - silence)
		select {
		case <-time.After(time.Until(due)):
			if time.Since(due) > wire.ReplacingKeepAlive/10 { // this manager has stood still, so pings may wait unread
				backoff.Sleep(s.ctx, wire.ReplacingKeepAlive)
			}
		case <-s.ctx.Done():
			r.end(context.Cause(s.ctx))
			return
		case <-r.ctx.Done():
			wakeup.Signal(s.wake)
			return
		}
	}
}

func (s *session) restore(service string) {
	if r := s.replacements[service]; r != nil {
		delete(s.replacements, service)
		s.indexPorts()
		r.Close()
		for _, ep := range s.endpoints {
			ep.liftRules(r.service.ID)
		}
	}
}

// giveUp is restore at the guest's request, which also releases the lease of an instance.
func (s *session) giveUp(service string) {
	r := s.replacements[service]
	s.restore(service)
	if r != nil && r.by.Instance {
		s.releaseOwn(r.lease.ID)
	}
}
