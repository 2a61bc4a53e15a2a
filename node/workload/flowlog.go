package workload

import (
	"net/netip"

	"github.com/ovnd/ovnd/internal/flowlog/naming"
)

// identity returns the task's name in the flow log. It does not need the mutex.
func (t *Task) identity() naming.Identity {
	if t.owner == ownerService {
		return naming.OfService(t.spec.ServiceName)
	}
	id := naming.OfContainer(t.Name())
	if service := t.replaces.Load(); service != nil {
		id.Source = *service
	}
	return id
}

// lookedUp tells the flow log what the task's resolver has answered.
func (t *Task) lookedUp(name string, addrs []netip.Addr) {
	if log := t.runner.cfg.Overlay.Flows; log != nil {
		t.flows.LookedUp(log, name, addrs)
	}
}
