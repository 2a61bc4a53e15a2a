package gateway

import (
	"slices"
	"time"

	"github.com/ovnd/ovnd/internal/guest/wire"
)

// This file turns the difference between two views into messages.

// changes returns the messages that bring a guest of an invitation from an older swarmView, or from nil,
// to this one.
func (p *swarmView) changes(old *swarmView, inv *invitation) (messages []*wire.Message) {
	first, names := old == nil, inv.Networks
	if first {
		old = new(swarmView)
	}
	ids := p.idsOf(names)
	for _, id := range ids {
		if p.networks[id] != old.networks[id] {
			messages = append(messages, p.networks[id].changes(old.networks[id], inv)...)
		}
	}
	if first || !slices.Equal(ids, old.idsOf(names)) || !p.hasManagersOf(old) {
		messages = append(messages, &wire.Message{Overview: &wire.Overview{Managers: inv.managersFor(p.outline), Self: p.self, Spread: p.spread, Networks: ids}})
	}
	return messages
}

func (p *swarmView) idsOf(names []string) (ids []string) {
	for id, v := range p.networks {
		if slices.Contains(names, v.network.Name) {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids
}

// changes is like [swarmView.changes] for one network.
func (v *view) changes(old *view, inv *invitation) (messages []*wire.Message) {
	d := &wire.Directory{ID: v.network.ID}
	if old == nil {
		old, d.Network = new(view), v.info
		all, _ := v.changedServices(old, inv)
		d.Services = append([]wire.Service{}, all...)
	} else {
		d.SetServices, d.DeleteServices = v.changedServices(old, inv)
	}
	seen := func(ep *wire.Endpoint) bool { return ep != nil && inv.sees(ep.ServiceName) }
	for addr := range v.endpoints.Changes(&old.endpoints, func(a, b *wire.Endpoint) bool { return a == b }) {
		ep := v.endpoints.At(addr)
		if !seen(ep) && !seen(old.endpoints.At(addr)) {
			continue
		}
		if len(d.Set)+len(d.Delete) == endpointsPerMessage {
			d.More = true
			messages = append(messages, &wire.Message{Directory: d})
			d = &wire.Directory{ID: d.ID}
		}
		if seen(ep) {
			d.Set = append(d.Set, *ep)
		} else {
			d.Delete = append(d.Delete, addr)
		}
	}
	d.Young = max(0, time.Until(v.youngUntil).Milliseconds())
	return append(messages, &wire.Message{Directory: d})
}

// changedServices returns the services that are new or different for an invitation's guests, by name, and the removed ones.
func (v *view) changedServices(old *view, inv *invitation) (set []wire.Service, deleted []string) {
	for _, name := range slices.Sorted(v.services.Changes(&old.services, func(a, b *wire.Service) bool { return a == b })) {
		switch s := v.services.At(name); {
		case !inv.sees(name):
		case s == nil:
			deleted = append(deleted, name)
		default:
			set = append(set, inv.seenService(*s))
		}
	}
	return set, deleted
}
