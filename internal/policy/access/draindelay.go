package access

import (
	"cmp"
	"time"
)

// DrainDelay returns the last value of a service's label ovnd.drain-delay, or else its default. length is nil if no
// manager has sent either.
func (e *Enforcer) DrainDelay(serviceID string) (length *time.Duration, isDefault bool) {
	v := e.view.Load()
	if s := v.policy.Service(serviceID); s != nil && v.heard {
		return cmp.Or(s.DefaultDrainDelay, s.DrainDelay), s.DefaultDrainDelay != nil
	}
	return nil, false
}

// IsRemoved reports whether the managers have removed a service that has a running task. Only that tells a removal from
// a scale-down, whose tasks get the same order.
func (e *Enforcer) IsRemoved(serviceID string) bool {
	v := e.view.Load()
	if !v.heard || v.policy.Service(serviceID) != nil {
		return false
	}
	return v.removed[serviceID] != nil || e.Health().Lost == nil // otherwise it may be newer than the last message
}
