package gateway

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// This file has what a manager's own user does with services.

func (g *Gateway) ownService(ctx context.Context, term string) (*model.Outline, *model.ServiceOutline, error) {
	if err := g.ready(ctx); err != nil {
		return nil, nil, err
	}
	o := g.cfg.Swarm.Outline()
	s, err := findReplaceable(o, term, nil)
	if s == nil {
		return nil, nil, cmp.Or[error](err, model.NotFoundError{Kind: model.KindService, Name: term, Detail: `: "ovnd service ls" lists them`})
	}
	_, err = g.checkFree(o, s, holder{})
	return o, s, err
}

// Replaceable describes a service whose place nobody has taken, with the ports that it declares.
func (g *Gateway) Replaceable(ctx context.Context, service string) (target types.ReplaceTarget, ports []string, err error) {
	o, s, err := g.ownService(ctx, service)
	if err != nil {
		return target, nil, err
	}
	target = types.ReplaceTarget{Service: s.Name, Networks: []string{}, Env: append([]string{}, s.Env...)}
	for _, n := range networksOf(o, s) {
		if !n.Ingress {
			target.Networks = append(target.Networks, n.Name)
		}
	}
	return target, portNames(declaredPorts(s, g.cfg.ImagePorts(s.Image))), nil
}

// Replace makes a program of this manager take a service's place.
func (g *Gateway) Replace(ctx context.Context, service string, dial Dial) (*Replacement, error) {
	o, s, err := g.ownService(ctx, service)
	if err != nil {
		return nil, err
	}
	return g.newReplacement(s, holder{By: g.cfg.Hostname}).start(ctx, o, dial)
}

// Replacements says who has taken the place of which service, on any manager.
func (g *Gateway) Replacements(ctx context.Context) ([]types.Replacement, error) {
	if err := g.ready(ctx); err != nil {
		return nil, err
	}
	list := []types.Replacement{}
	for _, l := range g.registry.allLeases() {
		if l.ServiceID != "" && !l.Instance {
			list = append(list, types.Replacement{Service: l.Service, ServiceID: l.ServiceID, By: l.By, GuestID: l.Guest, Since: l.Created})
		}
	}
	slices.SortFunc(list, func(a, b types.Replacement) int { return cmp.Compare(a.Service, b.Service) })
	return list, nil
}

// Services returns the services on some networks, or on all but the ingress network. Tasks are counted
// only where this node is on the network.
func (g *Gateway) Services(networks []string) ([]types.ReachableService, error) {
	if err := g.cfg.Swarm.CheckManager(); err != nil {
		return nil, err
	}
	o := g.cfg.Swarm.Outline()
	chosen := slices.DeleteFunc(slices.Clone(o.Networks), func(n model.Network) bool { return n.Ingress || len(networks) > 0 })
	for _, term := range networks {
		n, found, err := directory.FindNetwork(o.Networks, term, func(n model.Network) (id, name string) { return n.ID, n.Name })
		if err != nil || !found {
			return nil, cmp.Or[error](err, model.NotFoundError{Kind: model.KindNetwork, Name: term})
		}
		chosen = append(chosen, n)
	}
	list := []types.ReachableService{}
	for _, n := range chosen {
		for i := range o.Services {
			if _, ok := o.Services[i].Networks[n.ID]; ok {
				list = append(list, g.reachable(&o.Services[i], n))
			}
		}
	}
	return list, nil
}

func (g *Gateway) reachable(s *model.ServiceOutline, n model.Network) types.ReachableService {
	on := s.Networks[n.ID]
	out := types.ReachableService{Name: s.Name, Network: n.Name, Aliases: on.Aliases, VIP: on.VIP, Ports: portNames(declaredPorts(s, g.cfg.ImagePorts(s.Image)))}
	if snap := g.cfg.Store.Load(n.ID); snap != nil && snap.Services.At(s.ID) != nil {
		out.Tasks = len(snap.Services.At(s.ID).Backends)
	}
	return out
}

func portNames(ports []directory.Port) []string {
	names := make([]string, len(ports))
	for i, p := range ports {
		names[i] = fmt.Sprintf("%d/%s", p.Target, p.Protocol)
	}
	return names
}
