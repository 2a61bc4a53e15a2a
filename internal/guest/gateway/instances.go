package gateway

import (
	"cmp"
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// This file has the guests that are instances of sidecar services.

// serviceNameRE matches the names that SwarmKit accepts, up to maxServiceName characters.
var serviceNameRE = regexp.MustCompile(`^[a-zA-Z0-9](?:[-_]*[A-Za-z0-9]+)*$`)

const maxServiceName = 63

// addServices lets the invitation's guests be instances of some services, which need not exist yet.
func (i *invitation) addServices(names []string, o *model.Outline) error {
	for _, name := range names {
		if len(name) > maxServiceName || !serviceNameRE.MatchString(name) {
			return invalid("--service: %q is not the name of a service", name)
		}
		if s := findService(o, name); s != nil {
			if err := i.checkSidecar(o, s); err != nil {
				return err
			}
			name = s.Name
		}
		if !containsFold(i.Services, name) {
			i.Services = append(i.Services, name)
		}
	}
	return nil
}

// checkSidecar returns an error if a service cannot have the invitation's guests as instances.
func (i *invitation) checkSidecar(o *model.Outline, s *model.ServiceOutline) error {
	switch {
	case !s.Sidecar:
		return invalid(`--service: service %s runs tasks of its own: name one that was created with "ovnd service create --sidecar"`, s.Name)
	case len(sharedNetworks(o, s, i.Networks)) == 0:
		return invalid("--service: service %s is on none of the networks of invitation %s: they need a --network in common", s.Name, i.Name)
	}
	return nil
}

// servable returns a service of which the invitation's guests may be instances.
func (i *invitation) servable(o *model.Outline, name string) (*model.ServiceOutline, error) {
	if !containsFold(i.Services, name) {
		allowed := "no service"
		if len(i.Services) > 0 {
			allowed = "only " + strings.Join(i.Services, ", ")
		}
		return nil, refusal(wire.CodeDenied, "invitation %s lets its guests serve %s: ask for one with --service %s", i.Name, allowed, name)
	}
	service := findService(o, name)
	if service == nil {
		return nil, notFound(`service %s does not exist: create it with "ovnd service create --sidecar --name %[1]s" on a manager`, name)
	}
	return service, i.checkSidecar(o, service)
}

// serveInstance makes the guest an instance of a service, or changes the instance's state.
func (s *session) serveInstance(req *wire.Serve) (*wire.Target, error) {
	o := s.g.views.outline()
	service, err := s.inv().servable(o, req.Service)
	if err != nil {
		return nil, err
	}
	target := &wire.Target{Service: service.Name, Networks: sharedNetworks(o, service, s.inv().Networks), Ports: sidecarPorts(service)}
	if !req.Direct {
		return target, nil
	}
	r, err := s.route(o, service, &req.Replace, true)
	if err != nil {
		return nil, err
	}
	for _, p := range r.proxies {
		if p.direct != nil {
			target.Addrs = append(target.Addrs, wire.InstanceAddr{Addr: p.addr, MTU: p.mtu})
		}
	}
	target.Warning = r.warning
	return target, r.setState(req.State)
}

// sidecarPorts returns the ports of a service's application, the main one first.
func sidecarPorts(s *model.ServiceOutline) (ports []wire.ServicePort) {
	declared, _ := model.SidecarPorts(s.Env, slices.Concat(s.Ports, s.HostPorts)) // an earlier release may have stored invalid ones
	for _, p := range declared {
		ports = append(ports, wire.ServicePort{Protocol: p.Protocol.String(), Port: p.Target})
	}
	return ports
}

// instanceCaveats names the options of a service that have no effect on guests, or returns "".
func instanceCaveats(s *model.ServiceOutline) string {
	var texts []string
	if s.HasHealthCmd {
		texts = append(texts, "a guest never runs commands that the swarm sends, so it checks the application's port instead of running --health-cmd")
	}
	if len(s.HostPorts) > 0 {
		texts = append(texts, "ports that are published in host mode do not lead to guests")
	}
	return strings.Join(texts, "; ")
}

// setState announces the proxies, and whether they get new connections.
func (r *Replacement) setState(state wire.State) error {
	if r.state != nil && *r.state == state {
		return nil
	}
	r.announcing.Lock()
	defer r.announcing.Unlock()
	if err := r.Err(); err != nil {
		return err
	}
	for _, p := range r.proxies {
		record := p.record
		record.Disabled = state == wire.Draining
		record.Pending = state != wire.Ready && state != wire.ReadyForTCP && state != wire.Draining
		if state == wire.ReadyForTCP {
			record.PendingProtocols = directory.Only(directory.UDP)
		}
		if err := r.g.cfg.Networks.AddEndpoint(p.network.ID, record); err != nil {
			return fmt.Errorf("network %s: %w", p.network.Name, err)
		}
	}
	r.state = &state
	return nil
}

// Instances returns the guests that serve sidecar services, on any manager.
func (g *Gateway) Instances(ctx context.Context) ([]types.Instance, error) {
	if err := g.ready(ctx); err != nil {
		return nil, err
	}
	list := []types.Instance{}
	for _, l := range g.registry.allLeases() {
		if l.Instance && g.isServed(l) {
			list = append(list, types.Instance{
				ID: l.ID, Service: l.Service, ServiceID: l.ServiceID, Guest: l.By, GuestID: l.Guest, ManagerID: g.userOf(l),
				State: g.instanceState(l), Since: l.Created,
			})
		}
	}
	slices.SortFunc(list, func(a, b types.Instance) int {
		return cmp.Or(cmp.Compare(a.Service, b.Service), cmp.Compare(a.Guest, b.Guest), cmp.Compare(a.ID, b.ID))
	})
	return list, nil
}

// isServed reports whether the guest of an instance's lease is connected. Without a leader only gossip shows a move.
func (g *Gateway) isServed(l *lease) bool {
	return g.replacement(l.ID) != nil || g.isAtAnotherManager(g.registry.guest(l.Guest)) || g.instanceState(l) == types.InstanceReady
}

// instanceState reads an instance's state from gossip. Every manager is on the networks of live invitations.
func (g *Gateway) instanceState(l *lease) string {
	for networkID, addr := range l.Addrs {
		switch ep := g.announcedAt(networkID, addr.Addr()); {
		case ep == nil || ep.Pending || ep.PendingProtocols != 0:
		case ep.Disabled:
			return types.InstanceDraining
		default:
			return types.InstanceReady
		}
	}
	return types.InstanceStarting
}
