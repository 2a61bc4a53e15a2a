package workload

import (
	"context"

	"github.com/ovnd/ovnd/internal/flow/firewall"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/policy"
	"github.com/ovnd/ovnd/internal/policy/access"
)

// awaitRules returns when the node has the rules of a new task's service.
func (r *Runner) awaitRules(ctx context.Context, spec *model.Task) error {
	m, err := r.Membership()
	if err != nil {
		return err
	}
	patience, cancel := context.WithTimeout(ctx, attachTimeout)
	defer cancel()
	return m.Rules().Await(patience, spec.ServiceID, spec.ServiceLabels)
}

// followLabels keeps the allowed hosts, the balancing, the names and the IPv6 of a service's task current, until the task ends.
func (t *Task) followLabels() {
	rules := t.currentMembership().Rules()
	update := func() (changed, retry <-chan struct{}) {
		changed = rules.NextChange()
		t.applyEgress(rules.Egress(t.spec.ServiceID))
		balance, stable := rules.Balance(t.spec.ServiceID), rules.StableSlots(t.spec.ServiceID)
		t.mu.Lock()
		t.net.announceLabels(balance, stable)
		t.net.followClientAddress()
		t.mu.Unlock()
		t.applyDrainDelay(rules.DrainDelay(t.spec.ServiceID))
		return changed, t.applyIPv6Label(rules.IPv6(t.spec.ServiceID))
	}
	changed, retry := update()
	go func() {
		for {
			select {
			case <-changed:
			case <-retry:
			case <-t.ended:
				return
			}
			changed, retry = update()
		}
	}()
}

// protect applies the rules of the task's service to an interface. Call it before the switch has the
// interface's port. A further call replaces the rules without a gap.
func (n *taskNetwork) protect(in *networkInterface, connections func() []firewall.Flow) {
	var service access.Service
	switch {
	case in.attachment == nil:
		return
	case in.attachment.Service != nil:
		b := in.attachment.Service
		hadRules := policy.Guards(n.info.spec.ServiceLabels)
		service = access.Service{ID: b.ID, HadRules: hadRules, Published: b.Ports, Header: n.target.headerPorts()}
	case n.standsFor != nil:
		service = *n.standsFor
	default:
		return
	}
	if in.unprotect != nil {
		defer in.unprotect()
	}
	service.Connections, in.connections = connections, connections
	in.unprotect = n.membership.Rules().Protect(in.NetworkID, in.addr(), service)
}

// ObeyRulesOf applies the rules of a service with some labels to a sandbox that takes its place.
func (t *Task) ObeyRulesOf(serviceID, name string, labels map[string]string) {
	t.replaces.Store(&name)
	t.mu.Lock()
	defer t.mu.Unlock()
	t.net.standFor(&access.Service{ID: serviceID, HadRules: policy.Guards(labels)})
}

// standFor applies the rules of a service to the connected interfaces that have none.
func (n *taskNetwork) standFor(service *access.Service) {
	n.standsFor = service
	for _, in := range n.interfaces {
		if in.port != nil && in.unprotect == nil {
			n.protect(in, n.ns.connectionsForRules)
		}
	}
}
