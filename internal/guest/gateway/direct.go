package gateway

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/firewall"
	"github.com/ovnd/ovnd/internal/flow/flowtrack"
	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// The connections of a direct instance end in its guest. The manager only passes their packets, so they survive a change
// of managers, and the guest needs no further address.
//
// The instance has addresses on all networks of its service, also on those that the guest was not invited to. So the
// guest gets only the packets for the ports that it serves, and may only answer from those. The proxy's own stack has
// all other ports: it answers pings, refuses clients, and connects for "ovnd check".

const (
	// closedGrace is how long an instance's clients wait for its guest after the link was closed, as when the pod is killed.
	closedGrace = 3 * time.Second
	// silentGrace is the same after the guest has fallen silent.
	silentGrace = returnTime
)

// servedPorts are the sorted ports of a direct instance.
type servedPorts struct{ tcp, udp []uint16 }

func newServedPorts(ports wire.Ports) *servedPorts {
	return &servedPorts{slices.Sorted(slices.Values(ports.TCP)), slices.Sorted(slices.Values(ports.UDP))}
}

func (s *servedPorts) has(protocol uint8, port uint16) (found bool) {
	switch protocol {
	case encap.ProtocolTCP:
		_, found = slices.BinarySearch(s.tcp, port)
	case encap.ProtocolUDP:
		_, found = slices.BinarySearch(s.udp, port)
	}
	return found
}

// match reports whether the instance's end of a packet is one of the ports. Later fragments have no ports, and are useless
// without the first one. TCP needs none, and they could overwrite its flags (RFC 1858).
func (s *servedPorts) match(p *flowtrack.Parsed, dir flowtrack.Direction) bool {
	if p.FragmentOffset != 0 {
		return p.Protocol == encap.ProtocolUDP && len(s.udp) > 0
	}
	var k flowtrack.Key
	k.SetPacket(p, dir)
	return s.has(k.Protocol, k.LocalPort)
}

// isAnswer reports whether the guest may send a frame from the instance's address. For TCP that needs no state, so a
// new manager passes the connections that are open: without a SYN the guest can open none. mayOpen limits UDP and ICMP.
func (s *servedPorts) isAnswer(frame []byte) bool {
	var p flowtrack.Parsed
	if !p.Parse(frame[pkt.MetaLen:]) {
		return false
	}
	if p.IsICMPError() { // load balancers move a UDP flow when they learn that its port is closed
		q, ok := p.Quoted()
		return ok && p.IsUnreachable() && q.Protocol == encap.ProtocolUDP && q.Src() == p.Dst() && q.Dst() == p.Src() && s.match(&q, flowtrack.In)
	}
	return s.match(&p, flowtrack.Out) && (p.Protocol != encap.ProtocolTCP || p.HasPorts() && !p.IsSYN())
}

// isForGuest reports whether a frame for the instance's address concerns one of the ports.
func (s *servedPorts) isForGuest(frame []byte) bool {
	var p flowtrack.Parsed
	if !p.Parse(frame[pkt.MetaLen:]) {
		return false
	}
	if p.IsICMPError() { // such as "fragmentation needed"
		quoted, ok := p.Quoted()
		return ok && s.match(&quoted, flowtrack.Out)
	}
	return s.match(&p, flowtrack.In)
}

// A directPort divides the packets for a direct instance between its guest and its proxy's stack.
type directPort struct {
	*session
	proxy *proxy
}

func newDirectPort(r *Replacement, p *proxy) directPort {
	s := r.guest
	p.record.ID = r.g.endpointID(r.lease, p.network)
	p.direct = &endpoint{guestID: s.guestID, leaseID: r.lease.ID, addr: p.addr, network: p.network, record: p.record, conns: s.conns, serves: r.direct}
	d := directPort{s, p}
	if len(r.direct.udp) > 0 {
		p.direct.unlimit = r.g.cfg.Networks.Rules().Limit(p.network.ID, p.addr.Addr(), d.mayOpen)
	}
	return d
}

// mayOpen lets the guest begin a UDP flow where its own addresses could, and towards load balancers, which accept only
// answers. A stream from the server needs that at a new manager.
func (d directPort) mayOpen(q firewall.Query) bool {
	n := d.proxy.network
	if fromGuest := q.AnyPort || q.Protocol == encap.ProtocolUDP && d.proxy.direct.serves.has(q.Protocol, q.Local.Port()); !fromGuest {
		return true
	}
	snap := d.g.cfg.Store.Load(n.ID)
	if snap == nil {
		return false
	}
	to := snap.Endpoints.At(q.Remote.Addr())
	return to != nil && to.Kind == directory.LoadBalancer || slices.Contains(d.inv().Networks, n.Name) && d.inv().allows(snap, q)
}

// connections returns the instance's connections. Clients have opened all, also those that began at another manager.
func (d directPort) connections() []firewall.Flow {
	flows := d.proxy.direct.connections()
	for i := range flows {
		flows[i].Inbound, flows[i].OpenerUnknown = true, false
	}
	return flows
}

// deliver is like [session.toGuest].
func (d directPort) deliver(frame []byte, packets int) {
	if d.proxy.direct.serves.isForGuest(frame) {
		d.toGuest(frame, packets)
		return
	}
	d.proxy.toStack(frame, packets)
}

// Enqueue implements [dataplane.BatchReceiver].
func (d directPort) Enqueue(frame []byte, packets int) (flush bool) {
	if d.proxy.direct.serves.isForGuest(frame) {
		return d.session.Enqueue(frame, packets)
	}
	d.proxy.toStack(frame, packets)
	return false
}

// directEndpoints returns the endpoints of a direct instance, or none.
func (r *Replacement) directEndpoints() (list []*endpoint) {
	for _, p := range r.proxies {
		if p.direct != nil {
			list = append(list, p.direct)
		}
	}
	return list
}

// leaveConnections resets the connections of a direct instance that ends, or parks them if its guest may return. It
// returns the endpoints that the parking keeps in gossip.
func (r *Replacement) leaveConnections() (isHeld map[*endpoint]bool) {
	isHeld = make(map[*endpoint]bool)
	for _, ep := range r.directEndpoints() {
		switch {
		case !r.guest.mayReturn():
			ep.resetLeftovers()
		case errors.Is(context.Cause(r.guest.ctx), errSilent):
			isHeld[ep] = r.g.parking.add(ep, parked{until: time.Now().Add(silentGrace), held: true})
		default:
			r.g.parking.add(ep, parked{until: time.Now().Add(closedGrace)})
		}
	}
	return isHeld
}
