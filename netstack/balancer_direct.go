package netstack

import (
	"net/netip"
	"sync/atomic"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip/stack"

	"github.com/ovnd/ovnd/dataplane/vip"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/netstack/stacklink"
)

// This file lets the data plane carry flows to VIPs by NAT. They use the same round
// robin and counters as proxied connections.

// directCounters count the connections and flows that the data plane handles.
type directCounters struct {
	connections, flows atomic.Uint64 // total
	active             atomic.Int64  // connections and flows
}

// Begin implements [vip.Balancer]. It returns nil for a flow that the balancer must
// proxy: the service has the label ovnd.vip=proxy or no backend, or the balancer
// already handles the flow.
func (b *Balancer) Begin(protocol uint8, client, service netip.AddrPort) vip.Attempt {
	s := b.backends.byVIP(service.Addr())
	if !s.isDirect() {
		return nil
	}
	a := &directAttempt{b: b, isUDP: protocol == encap.ProtocolUDP}
	if a.isUDP {
		if _, ok := b.udp.Get(flowKey{client, service}); ok {
			return nil
		}
		a.selection = s.selectFor(directory.UDP, service.Port(), client.Addr())
		return a
	}
	if b.conns.isPending(stack.TransportEndpointID{
		LocalAddress: stacklink.ToAddr(service.Addr()), LocalPort: service.Port(),
		RemoteAddress: stacklink.ToAddr(client.Addr()), RemotePort: client.Port(),
	}) {
		return nil
	}
	a.selection = s.selectFor(directory.TCP, service.Port(), client.Addr())
	return a
}

var _ vip.Balancer = (*Balancer)(nil)

// A directAttempt selects the backend of a flow that the data plane carries.
type directAttempt struct {
	*selection
	b     *Balancer
	isUDP bool
}

// Next implements [vip.Attempt].
func (a *directAttempt) Next() (next vip.Backend, own bool) {
	bk, _, own := a.nextFor(a.client)
	if bk == nil {
		return nil, own
	}
	return &directBackend{backend: bk, b: a.b, isUDP: a.isUDP, asked: time.Now()}, false
}

// Exhausted implements [vip.Attempt].
func (a *directAttempt) Exhausted() {
	if a.isUDP {
		a.b.counters.flowsNoBackend.Add(1)
	} else {
		a.b.counters.noBackend.Add(1)
	}
}

// A directBackend is the backend of one flow that the data plane carries.
type directBackend struct {
	*backend
	b     *Balancer
	isUDP bool
	asked time.Time
}

// Addr implements [vip.Backend].
func (d *directBackend) Addr() netip.Addr { return d.addr }

// EndpointID implements [vip.Backend].
func (d *directBackend) EndpointID() string { return d.id }

// Serving implements [vip.Backend].
func (d *directBackend) Serving() bool { return d.serving.Load() }

// Releases tells the data plane whether a UDP flow has to move to another backend. The data plane itself looks for
// ended backends only once a second.
func (d *directBackend) Releases(answered bool) bool { return d.releases(answered) || !d.Serving() }

// IsGuest tells the data plane whether the backend is reached through a manager.
func (d *directBackend) IsGuest() bool { return d.isGuest }

// Opened implements [vip.Backend].
func (d *directBackend) Opened() {
	c := &d.b.counters
	if d.isUDP {
		c.direct.flows.Add(1)
		c.flows.Add(1)
	} else {
		d.answered(time.Since(d.asked))
		c.direct.connections.Add(1)
		c.connections.Add(1)
	}
	c.direct.active.Add(1)
	d.direct.Add(1)
	d.opened()
}

// Closed implements [vip.Backend].
func (d *directBackend) Closed() {
	d.b.counters.direct.active.Add(-1)
	d.direct.Add(-1)
	d.closed()
}

// Failed implements [vip.Backend].
func (d *directBackend) Failed(silent bool) { d.failed(silent) }

// isDirect reports whether the data plane carries the service's flows and there is a
// backend for new ones. s may be nil.
func (s *backendSet) isDirect() bool {
	if s == nil {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.ready) > 0 && s.info.Way.IsDirect()
}
