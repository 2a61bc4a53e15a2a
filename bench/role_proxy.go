package bench

import (
	"context"
	"net"
	"net/netip"

	"golang.org/x/sync/errgroup"

	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/netstack"
	"github.com/ovnd/ovnd/netstack/proxy"
)

// loopback is the address at which programs without an interface reach their node.
var loopback = netip.MustParseAddr("127.0.0.1")

// socksPort is the proxy's port.
const socksPort = 1080

// A hostSpec adds an endpoint without a device to a data plane. Connections to the
// endpoint go to the same port of 127.0.0.1. With Proxy, programs on the host reach
// To from the endpoint: TCP through SOCKS5 at 127.0.0.1:1080, UDP through sinkPort
// of 127.0.0.1 and the port after it.
type hostSpec struct {
	Addr  netip.Addr `json:"addr"`
	Proxy bool       `json:"proxy,omitempty"`
	To    netip.Addr `json:"to,omitzero"`
}

// run runs the data plane, the endpoint's network stack and the proxies.
func (s *hostSpec) run(ctx context.Context, sw *dataplane.Switch, snap *directory.Snapshot, local netstack.LocalSockets, ready func()) error {
	var wire stackWire
	h, err := netstack.NewHost(netstack.HostConfig{
		Addr: netip.PrefixFrom(s.Addr, snap.Subnets[0].Prefix.Bits()), MTU: snap.MTU, Send: wire.send, Poll: sw.Poll, Local: local,
		Target: func(_ directory.Protocol, port uint16) (netip.AddrPort, bool) {
			return netip.AddrPortFrom(loopback, port), true
		},
	})
	if err != nil {
		sw.Close()
		return err
	}
	stack := h.Run
	if s.Proxy {
		stack = func(ctx context.Context) error {
			g, ctx := errgroup.WithContext(ctx)
			g.Go(func() error { return h.Run(ctx) })
			g.Go(func() error { return s.serve(ctx, h) })
			return g.Wait()
		}
	}
	return wire.run(ctx, sw, stack, ready, dataplane.StackPortConfig{
		NetworkID: snap.ID, EndpointID: s.Addr.String(), Name: "host", MAC: encap.EndpointMAC(s.Addr),
		Addrs: []netip.Addr{s.Addr}, MTU: snap.MTU, Deliver: h.Deliver, Batch: h,
	})
}

// serve runs the proxies for programs on the host until ctx ends.
func (s *hostSpec) serve(ctx context.Context, h *netstack.Host) error {
	ln, err := netstack.ListenTCP("tcp4", netip.AddrPortFrom(loopback, socksPort))
	if err != nil {
		return err
	}
	g, ctx := errgroup.WithContext(ctx)
	server := proxy.New(proxy.Config{Own: hostDialer{h}})
	g.Go(func() error { return server.Serve(ctx, ln) })
	for _, port := range []uint16{sinkPort, sinkPort + 1} {
		forward, err := netstack.NewPortForward(netstack.PortForwardConfig{
			Addrs: []netip.Addr{loopback}, Port: directory.Port{Protocol: directory.UDP, Published: port, Target: port},
			Dial: func(ctx context.Context, network string) (net.Conn, error) {
				return h.DialContext(ctx, network, netip.AddrPortFrom(s.To, port))
			},
		})
		if err != nil {
			return err
		}
		g.Go(func() error { return forward.Run(ctx) })
	}
	return g.Wait()
}

// A hostDialer opens the proxy's connections from the endpoint.
type hostDialer struct{ host *netstack.Host }

// DialContext implements [proxy.Dialer].
func (d hostDialer) DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	to, err := netip.ParseAddrPort(addr)
	if err != nil {
		return nil, err
	}
	return d.host.DialContext(ctx, network, to)
}

// buildPort lets host a reach a port of host b through a node on b: connections to
// an endpoint without a device go to that port.
func (p *plane) buildPort() error { return p.toPort((*plane).besideHost) }

// buildFarPort is buildPort with a node on each host.
func (p *plane) buildFarPort() error { return p.toPort((*plane).acrossHost) }

// buildProxy lets programs on host a, which have no device, reach b through the
// proxy of a node on a.
func (p *plane) buildProxy() error { return p.byProxy((*plane).besideHost) }

// buildFarProxy is buildProxy with a node on each host.
func (p *plane) buildFarProxy() error { return p.byProxy((*plane).acrossHost) }

// A hostBuilder connects the hosts. The one on the given side has no device.
type hostBuilder func(p *plane, side int, host hostSpec) error

func (p *plane) toPort(build hostBuilder) error {
	if err := build(p, 1, hostSpec{Addr: inner[1]}); err != nil {
		return err
	}
	p.ends[0].addr = netip.AddrPort{} // b opens no connections
	p.ends[1].addr = netip.AddrPortFrom(inner[1], sinkPort)
	p.ends[1].bind = netip.AddrPortFrom(loopback, sinkPort)
	return nil
}

func (p *plane) byProxy(build hostBuilder) error {
	if err := build(p, 0, hostSpec{Addr: inner[0], Proxy: true, To: inner[1]}); err != nil {
		return err
	}
	p.socks = netip.AddrPortFrom(loopback, socksPort)
	p.ends[0].addr = netip.AddrPort{}
	p.ends[1].addr = netip.AddrPortFrom(loopback, sinkPort) // on a, for UDP
	p.ends[1].bind = netip.AddrPortFrom(inner[1], sinkPort)
	return nil
}

// besideHost starts one node, on the side without a device. The other side has a
// TUN device of that node, as slirp4netns and pasta connect a namespace to their
// host.
func (p *plane) besideHost(side int, host hostSpec) error {
	if p.setup.ipv6 {
		return errIPv4Only
	}
	p.mtu = encap.InnerMTU(p.setup.mtu, false)
	p.proxied, p.noICMP = true, true
	spec := switchSpec{
		Underlay: netip.AddrPortFrom(loopback, encap.VXLANPort), MTU: p.mtu, Workers: p.setup.workers, Subnet: innerSubnet,
		Host: &host,
	}
	for i := range p.ends {
		spec.Endpoints = append(spec.Endpoints, switchEndpoint{Addr: inner[i], VTEP: loopback, Local: i != side})
	}
	if host.Proxy {
		spec.Sockets = inner[1-side]
	}
	return p.startSwitch(p.ends[side], spec, []*lab.Host{p.ends[1-side].host})
}

// acrossHost is buildOvnd with an endpoint without a device on one side.
func (p *plane) acrossHost(side int, host hostSpec) error {
	if p.setup.ipv6 {
		return errIPv4Only
	}
	p.proxied, p.noICMP = true, true
	return p.startSwitches(encap.InnerMTU(p.setup.mtu, false), func(i int, spec *switchSpec) {
		if i == side {
			spec.Host = &host
			spec.Endpoints[side].Local = false
		}
	})
}
