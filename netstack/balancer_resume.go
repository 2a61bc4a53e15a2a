package netstack

import (
	"net/netip"

	"github.com/ovnd/ovnd/dataplane/vip"
)

// Resume returns the backend with an address of the service with a VIP, or nil. The data plane
// asks for it for a flow of the node's previous process.
func (b *Balancer) Resume(service, addr netip.Addr) vip.Backend {
	s := b.backends.byVIP(service)
	if s == nil {
		return nil
	}
	bk := s.at(addr)
	if bk == nil {
		return nil
	}
	return resumedBackend{&directBackend{backend: bk, b: b}}
}

// A resumedBackend counts its flow as active, but not as a new one.
type resumedBackend struct{ *directBackend }

// Opened implements [vip.Backend].
func (r resumedBackend) Opened() {
	r.b.counters.direct.active.Add(1)
	r.direct.Add(1)
	r.active.Add(1)
}
