package bench

import (
	"cmp"
	"context"
	"errors"
	"net/netip"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/netstack"
)

// Addresses: the VIP of the benchmark's only service, the balancer's own, and the
// gateway of a network that has one.
var (
	innerVIP     = netip.MustParseAddr("10.10.0.100")
	innerLB      = netip.MustParseAddr("10.10.0.101")
	innerGateway = netip.MustParseAddr("10.10.0.1")
)

// A vipSpec adds a balancer to a data plane.
type vipSpec struct {
	VIP      netip.Addr    `json:"vip"`
	Balancer netip.Addr    `json:"balancer"` // its own address
	Backend  netip.Addr    `json:"backend"`  // the service's only task
	Way      directory.Way `json:"way"`
	// VTEP is the address of the balancer's node, if that is not the backend's.
	VTEP netip.Addr `json:"vtep,omitzero"`
	// Published makes the ports of sinks reachable at 127.0.0.1 as published ports.
	Published bool `json:"published,omitempty"`
}

// addTo adds the balancer's endpoint to the snapshot, and a service with a VIP for
// the backend's endpoint.
func (v *vipSpec) addTo(snap *directory.Snapshot) {
	ep := snap.Endpoints.At(v.Backend)
	ep.ServiceID, ep.ServiceName, ep.VIP, ep.Way = "bench", "bench", v.VIP, v.Way
	if v.Published {
		for _, port := range sinkPorts {
			for _, p := range []directory.Protocol{directory.TCP, directory.UDP} {
				ep.Ports = append(ep.Ports, directory.Port{Protocol: p, Published: port, Target: port})
			}
		}
	}
	snap.Endpoints = snap.Endpoints.With(v.Balancer, &directory.Endpoint{
		ID: v.Balancer.String(), Addr: v.Balancer, MAC: encap.EndpointMAC(v.Balancer), VTEP: cmp.Or(v.VTEP, ep.VTEP), Kind: directory.LoadBalancer,
	})
	snap.Services, snap.VIPs = directory.Services(snap.Endpoints)
}

// run runs the data plane and its balancer.
func (v *vipSpec) run(ctx context.Context, sw *dataplane.Switch, snap *directory.Snapshot, local netstack.LocalSockets, ready func()) error {
	var wire stackWire
	b, err := netstack.NewBalancer(netstack.BalancerConfig{
		Name: snap.Name, Addr: netip.PrefixFrom(v.Balancer, snap.Subnets[0].Prefix.Bits()), MTU: snap.MTU, Send: wire.send, Poll: sw.Poll, Local: local,
	})
	if err != nil {
		sw.Close()
		return err
	}
	b.Update(snap)
	stack := b.Run
	if v.Published {
		in := netstack.NewIngress(netstack.IngressConfig{Addrs: []netip.Addr{loopback}, Balancer: b, Node: "bench"})
		in.Update(snap)
		stack = func(ctx context.Context) error {
			g, ctx := errgroup.WithContext(ctx)
			g.Go(func() error { return b.Run(ctx) })
			g.Go(func() error { return in.Run(ctx) })
			return g.Wait()
		}
	}
	return wire.run(ctx, sw, stack, ready, dataplane.StackPortConfig{
		NetworkID: snap.ID, EndpointID: v.Balancer.String(), Name: "lb", MAC: encap.EndpointMAC(v.Balancer),
		Addrs: []netip.Addr{v.Balancer}, VIPs: true, Balancer: b, MTU: snap.MTU, Deliver: b.Deliver, Batch: b, Rewrite: b.Rewrite,
	})
}

// runGateway runs the data plane of a star network and its gateway.
func (s *switchSpec) runGateway(ctx context.Context, sw *dataplane.Switch, snap *directory.Snapshot, ready func()) error {
	var wire stackWire
	var g *netstack.Egress
	gateway := netip.PrefixFrom(s.Gateway, s.Subnet.Bits())
	guards, err := s.guards()
	if err == nil {
		g, err = netstack.NewEgress(netstack.EgressConfig{Gateway: gateway, MTU: snap.MTU, Send: wire.send, Poll: sw.Poll, Guards: guards})
	}
	if err != nil {
		sw.Close()
		return err
	}
	return wire.run(ctx, sw, g.Run, ready, dataplane.StackPortConfig{
		NetworkID: snap.ID, EndpointID: "gateway", Name: "gateway", MAC: encap.EndpointMAC(gateway.Addr()),
		Addrs: []netip.Addr{gateway.Addr()}, Hub: true, MTU: snap.MTU, Deliver: g.Deliver, Batch: g,
	})
}

// A stackWire connects a network stack of this process to its port at the switch.
// As in a node, the stack exists before its port.
type stackWire struct {
	port atomic.Pointer[dataplane.StackPort]
}

func (w *stackWire) send(frames [][]byte) {
	if p := w.port.Load(); p != nil {
		p.Inject(frames)
	}
}

// run runs the data plane and the network stack configured by cfg. stack is the Run
// method of the latter.
func (w *stackWire) run(
	ctx context.Context, sw *dataplane.Switch, stack func(context.Context) error, ready func(), cfg dataplane.StackPortConfig,
) error {
	p, err := sw.AddStackPort(cfg)
	if err != nil {
		sw.Close()
		ctx, cancel := context.WithCancel(ctx)
		cancel()
		return errors.Join(err, stack(ctx)) // this ends its goroutines
	}
	w.port.Store(p)
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return stack(ctx) })
	g.Go(func() error { return sw.Run(ctx) })
	ready()
	return g.Wait()
}
