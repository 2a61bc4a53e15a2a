package bench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/ovnd/ovnd/bench/traffic"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// openReal is open for a run between two machines.
func openReal(ctx context.Context, s *setup, subject string) (*plane, error) {
	// The kernel counts calls only for the whole machine, and an ordinary user may not be allowed to ping.
	p := &plane{subject: subject, setup: s, ends: [2]*end{{}, {}}, proxied: true, noICMP: true}
	p.lost, p.lose = context.WithCancelCause(context.Background())
	p.close = func() {
		for _, c := range slices.Backward(p.remote) { // an agent ends after its children
			c.end()
		}
		p.lose(errors.New("closed"))
	}
	build := map[string]func() error{
		Veth: p.buildBare, WireGuard: p.buildRealWireGuard, Ovnd: func() error { return p.buildRealSwitches([]*sealedSpec{nil, nil}) },
		OvndChaCha: func() error { return p.buildRealSealed(directory.ChaCha20Poly1305) },
		OvndAES:    func() error { return p.buildRealSealed(directory.AES256GCM) },
	}[subject]
	err := s.real.punch(subject)
	if err == nil {
		err = build()
	}
	if err == nil {
		err = p.warmUp(ctx)
	}
	if err != nil {
		p.close()
		return nil, fmt.Errorf("%s: %w", subject, err)
	}
	return p, nil
}

// startOn starts a child that ends with the plane.
func (p *plane) startOn(at *site, spec childSpec, device *site) (*child, error) {
	c, err := at.start(spec, device)
	if err == nil {
		p.remote = append(p.remote, c)
	}
	return c, err
}

// buildBare measures the link itself. Only the peer has a sink, which takes packets from this machine alone.
func (p *plane) buildBare() error {
	l := p.setup.real
	p.mtu = l.mtu
	a, b := p.ends[0], p.ends[1]
	a.site, b.site, b.addr = l.sites[0], l.sites[1], netip.AddrPortFrom(l.peer, l.port)
	return p.startRealSink(b, traffic.SinkSpec{Listen: netip.AddrPortFrom(l.own[1], l.port), OnlyFrom: l.seen[l.port].Addr()})
}

// startRealSink starts the sink of an end, with the run's congestion control if the machine allows it.
func (p *plane) startRealSink(e *end, spec traffic.SinkSpec) (err error) {
	spec.Verify, spec.Congestion = p.setup.verify, p.setup.congestion
	if e.sink, err = p.startOn(e.site, childSpec{Sink: &spec}, nil); err != nil {
		p.congestionErr, spec.Congestion = fmt.Errorf("%s does not allow %s", e.site.name, spec.Congestion), ""
		e.sink, err = p.startOn(e.site, childSpec{Sink: &spec}, nil)
	}
	return err
}

// startTunnel gives an end its namespaces with a device and a sink, and starts the data plane for that device.
func (p *plane) startTunnel(side, queues int, dataPlane childSpec) error {
	e, machine := p.ends[side], p.setup.real.sites[side]
	agent, err := p.startOn(machine, childSpec{Agent: &agentSpec{Addr: inner[side], MTU: p.mtu, Queues: queues}}, nil)
	if err != nil {
		return err
	}
	e.site, e.addr = &site{name: machine.name, agent: agent}, netip.AddrPortFrom(inner[side], sinkPort)
	dataPlane.SocketBuffer = p.setup.buffer
	c, err := p.startOn(machine, dataPlane, e.site)
	if err != nil {
		return err
	}
	e.tools = append(e.tools, &process{child: c})
	return p.startRealSink(e, traffic.SinkSpec{Listen: e.addr})
}

func (p *plane) tunnelPort() uint16 { return p.setup.real.tunnelPort(p.subject) }

// seenAt returns the addresses at which the machines reach each other's port.
func (p *plane) seenAt(port uint16) [2]netip.AddrPort {
	return [2]netip.AddrPort{p.setup.real.seen[port], netip.AddrPortFrom(p.setup.real.peer, port)}
}

func (p *plane) buildRealWireGuard() error {
	specs, err := p.wireGuardEnds(p.seenAt(p.tunnelPort()))
	for side := 0; side < len(specs) && err == nil; side++ {
		specs[side].Name, specs[side].Port = "", p.tunnelPort()
		err = p.startTunnel(side, 1, childSpec{WireGuard: specs[side]})
	}
	return err
}

func (p *plane) buildRealSealed(cipher directory.Cipher) error {
	sealed, err := sealedSpecs(cipher, natNodeIDs[:]...)
	if err == nil {
		err = p.buildRealSwitches(sealed)
	}
	if err != nil {
		return err
	}
	if !p.setup.real.translated {
		return p.introduce()
	}
	return p.crossNAT(p.seenAt(p.setup.real.detourPort(p.subject)), p.seenAt(p.tunnelPort()))
}

// buildRealSwitches starts a data plane on each machine. They keep no flow log, which would need files.
func (p *plane) buildRealSwitches(sealed []*sealedSpec) error {
	l := p.setup.real
	if p.mtu = encap.InnerMTU(l.mtu, l.peer.Is6()); sealed[0] != nil {
		p.mtu = encap.EncryptedInnerMTU(l.mtu, l.peer.Is6())
	}
	vteps := l.own
	if l.translated {
		p.mtu = min(p.mtu, encap.DefaultEncryptedMTU)
		vteps = [2]netip.Addr{encap.NodeAddr(natNodeIDs[0]), encap.NodeAddr(natNodeIDs[1])}
	}
	for side := range p.ends {
		workers := cmp.Or(p.setup.workers, l.machines[side].Workers)
		spec := &switchSpec{
			Underlay: netip.AddrPortFrom(l.own[side], p.tunnelPort()), MTU: p.mtu, Workers: workers, Queues: workers,
			Subnet: innerSubnet, Sealed: sealed[side], NAT: l.translated, Roaming: l.translated, DetourPort: l.detourPort(p.subject),
		}
		for j, id := range natNodeIDs {
			spec.Endpoints = append(spec.Endpoints, switchEndpoint{Addr: inner[j], VTEP: vteps[j], Local: side == j, Owner: id})
		}
		if err := p.startTunnel(side, workers, childSpec{Switch: spec}); err != nil {
			return err
		}
	}
	return nil
}
