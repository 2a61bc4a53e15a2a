package access

import (
	"time"

	"github.com/ovnd/ovnd/internal/flow/firewall"
)

var _ firewall.PublishedRules = (*Enforcer)(nil)

// DecidePublished implements [firewall.PublishedRules].
func (e *Enforcer) DecidePublished(serviceID string, q firewall.Query) firewall.Verdict {
	v := e.view.Load()
	switch p := v.policyOf(serviceID); {
	case p == nil:
		return e.decideUnknownService(v, q)
	case p.AllowsPublished(serviceID, q.Remote.Addr(), q.Protocol, q.Local.Port()):
		return firewall.Allow
	}
	return firewall.Deny
}

// decideUnknownService decides about a published port that gossip has announced before a manager. A swarm
// without rules must work even if no manager ever sends any.
func (e *Enforcer) decideUnknownService(v *view, q firewall.Query) firewall.Verdict {
	switch {
	case v.hasRules && q.Late:
		return firewall.Deny
	case v.hasRules:
		return firewall.Unknown
	case !q.Late && e.expectsNews():
		return firewall.Unknown
	}
	return firewall.Allow
}

// expectsNews reports whether the node follows a manager, or has just begun to look for one.
func (e *Enforcer) expectsNews() bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	following := e.lost == nil && time.Since(e.heard) < heartbeat+deliveryTime
	return following || time.Since(e.started) < deliveryTime
}

// NextChange implements [firewall.PublishedRules].
func (e *Enforcer) NextChange() <-chan struct{} { return e.view.Load().replaced }
