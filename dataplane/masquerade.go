package dataplane

import (
	"cmp"
	"net/netip"
	"sync/atomic"

	"github.com/ovnd/ovnd/dataplane/internal/ether"
	"github.com/ovnd/ovnd/dataplane/lan"
	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/dataplane/vip"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/flowtrack"
)

/* Masquerading

A sandbox whose networks lead to the outside has no device on the gateway bridge. It still has a port and addresses
there, a NAT port, so that lists of allowed hosts, faults, flows and counters treat all sandboxes alike.

	device, 172.20.0.2 → 203.0.113.7 ─── NAT port, 172.18.0.5 → 203.0.113.7 ─── hub
	device, 172.20.0.2 → 172.20.0.1  ─── NAT port, 172.18.0.5 → 172.18.0.1  ─── hub

The flows of the interface with the default route need no state. Only those from other addresses are tracked, and
get another source port where two would collide (lan.Conntrack). */

// A masquerade is the part of a Port that only NAT ports have. It takes the place of queues.
type masquerade struct {
	defaultPort atomic.Pointer[Port] // has the default route; nil before SetDefault
	flows       lan.Conntrack[inside]
}

// An inside is the sandbox's end of a flow: its device, and the addresses that stand for the NAT port's and the hub's.
type inside struct {
	lan.Hop
	port *Port
	mac  encap.MAC // zero: the device's
}

// AddNATPort adds a port without a device to a star network. Other ports of the sandbox name it in their Exit.
// cfg has no queues, and its own Exit has its addresses and those of the hub.
func (s *Switch) AddNATPort(cfg PortConfig) (*Port, error) {
	p := &Port{sw: s, cfg: cfg, masquerade: new(masquerade)}
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.makeRoomLocked(p); err != nil {
		return nil, err
	}
	s.insertLocked(p)
	s.publishLocked(cfg.NetworkID)
	return p, nil
}

// SetDefault makes p, if it has an Exit, the port at which connections from outside arrive. Open ones keep their address.
func (p *Port) SetDefault() {
	nat := p.cfg.Exit.NAT
	if nat == nil {
		return
	}
	if old := nat.masquerade.defaultPort.Load(); old != nil && old != p && nat.cfg.Sandbox != nil {
		for _, f := range nat.cfg.Sandbox.Connections() {
			if outside, ok := nat.outsideFlow(f); ok && f.Local.Addr() == old.cfg.Exit.HopFor(f.Local.Addr()).Addr {
				nat.masquerade.flows.Pin(f, outside.Remote.Addr(), inside{Hop: old.cfg.Exit.HopFor(f.Local.Addr()), port: p})
			}
		}
	}
	nat.masquerade.defaultPort.Store(p)
}

// Inside returns the addresses that the sandbox sees of a new connection to the port.
func (p *Port) Inside(from, to netip.AddrPort) (_, _ netip.AddrPort) {
	if p.masquerade == nil {
		return from, to
	}
	in := p.masquerade.defaultFor(to.Addr())
	if from.Addr() == p.cfg.Exit.HopFor(to.Addr()).Gateway {
		from = netip.AddrPortFrom(in.Gateway, from.Port())
	}
	return from, netip.AddrPortFrom(in.Addr, to.Port())
}

// Gateways returns the gateway addresses that lead to a NAT port, which has an address on a network.
func (s *Switch) Gateways(networkID string, addr netip.Addr) (list []netip.Addr) {
	t := s.table.Load()
	n := t.networks[networkID]
	if n == nil {
		return nil
	}
	nat := n.fib.At(addr).port
	for _, e := range t.ports {
		if nat != nil && e.port != nil && e.port.cfg.Exit.NAT == nat {
			list = append(list, e.port.cfg.Exit.IPv4.Gateway, e.port.cfg.Exit.IPv6.Gateway)
		}
	}
	return list
}

// outsideFlow returns a flow of the sandbox's sockets with the addresses that it has on the port's network. ok is false
// if it does not pass the port.
func (p *Port) outsideFlow(f flowtrack.Flow) (_ flowtrack.Flow, ok bool) {
	local, remote := f.Local.Addr(), f.Remote.Addr()
	if p.masquerade == nil {
		return f, p.has(local)
	}
	host, outside := p.cfg.Host.Profile(), p.cfg.Exit.HopFor(local)
	f.Local = netip.AddrPortFrom(outside.Addr, p.masquerade.flows.OutsidePort(f))
	if remote == p.masquerade.defaultFor(local).Gateway {
		f.Remote = netip.AddrPortFrom(outside.Gateway, f.Remote.Port())
		return f, true
	}
	return f, host.OnLink(local) && !host.OnLink(remote)
}

// defaultFor returns the end of the flows without state, in the family of an address.
func (m *masquerade) defaultFor(a netip.Addr) inside {
	if p := m.defaultPort.Load(); p != nil {
		return inside{Hop: p.cfg.Exit.HopFor(a), port: p}
	}
	return inside{}
}

// divert moves a packet for the gateway of its network to its sandbox's NAT port.
func (p *packet) divert() {
	if p.port.cfg.Exit.NAT == nil || p.net == nil || p.port.ethernet && p.macs.Dst != p.net.gatewayMAC {
		return
	}
	var ip flowtrack.Parsed
	if !ip.Parse(p.frame[min(pkt.MetaLen, len(p.frame)):]) {
		return
	}
	if dst := ip.Dst(); isGroup(dst) || p.net.isOnLink(dst) && dst != p.port.cfg.Exit.HopFor(dst).Gateway {
		return
	}
	if nat := p.port.sw.entryOf(p.port.cfg.Exit.NAT); nat != nil {
		p.device, p.port, p.net = entry{p.port, p.net}, nat.port, nat.net
	}
}

// masquerade gives a diverted packet the addresses of the star network. It returns false if it has dropped the packet.
func (f *forwarder) masquerade(p *packet) bool {
	src, dst, m := p.ip.Src(), p.ip.Dst(), p.port.masquerade
	usual, outside := m.defaultFor(src), p.port.cfg.Exit.HopFor(src)
	if why, ok := p.device.mayLeaveFrom(src); !ok {
		f.dropPacket(p, DropSpoofed)
		if !isKernelNoise(p.ip) {
			p.device.note(why, src)
		}
		return false
	}
	in := inside{Addr: src, Gateway: p.device.port.cfg.Exit.HopFor(src).Gateway, port: p.device.port}
	if dst == outside.Gateway {
		in.Gateway = dst // host-gateway
	}
	if p.macs.Src != in.port.cfg.MAC {
		in.mac = p.macs.Src
	}
	remote, from := dst, lan.OtherAddr
	if dst == in.Gateway {
		remote = outside.Gateway
	}
	if in == usual {
		from = p.port.cfg.Host.Profile().DefaultSource()
	}
	port, ok := m.flows.Out(&flowtrack.Parsed{IP: p.ip}, from, remote, in)
	if !ok {
		f.dropPacket(p, DropFlowsFull)
		return false
	}
	vip.ReplaceSrc(p.frame, src, outside.Addr)
	vip.ReplaceDst(p.frame, dst, remote)
	if port != 0 {
		vip.ReplaceSrcPort(p.frame, port)
	}
	return true
}

// mayLeaveFrom is like mayUse for a packet to the gateway. As under Docker, only the subnet is masqueraded.
func (e *entry) mayLeaveFrom(src netip.Addr) (why lan.Reason, ok bool) {
	if src == e.port.cfg.Exit.HopFor(src).Addr || e.port.cfg.Host.Profile().Has(src) {
		return 0, true
	}
	if why, ok = e.net.mayUse(e.port, src); !ok {
		return why, false
	}
	return lan.NeedsMasquerade, e.net.snap.Contains(src)
}

// unmasquerade gives a super-packet for a NAT port the addresses that the sandbox knows, and returns its device. That has
// no writer if the interface is gone.
func (w *portWriter) unmasquerade(frame []byte) device {
	var ip flowtrack.Parsed
	ip.Parse(frame[pkt.MetaLen:]) // it was parsed before
	in, port, tracked := w.masquerade.flows.In(&ip)
	if !tracked || w.sw.entryOf(in.port) == nil {
		in = w.masquerade.defaultFor(ip.Dst())
	}
	if in.port == nil {
		return device{}
	}
	e, outside := w.sw.entryOf(in.port), w.cfg.Exit.HopFor(in.Addr)
	if e == nil || e.net == nil {
		return device{}
	}
	vip.ReplaceDst(frame, outside.Addr, in.Addr)
	if port != 0 {
		vip.ReplaceDstPort(frame, port)
	}
	if ip.Src() == outside.Gateway {
		vip.ReplaceSrc(frame, outside.Gateway, in.Gateway)
	}
	macs := ether.Addrs{Dst: cmp.Or(in.mac, *in.port.deviceMAC.Load()), Src: e.net.gatewayMAC}
	return device{&in.port.writers[w.shard], macs}
}

// sendToNAT delivers a packet of the hub. Its datagrams may be too large for the sandbox's network.
func (f *forwarder) sendToNAT(p *packet) {
	to := p.to.port.masquerade.defaultPort.Load()
	if to != nil && p.plan.Len() > to.cfg.MTU && p.ip.Protocol != encap.ProtocolTCP {
		f.fragment(p, to.cfg.MTU)
		return
	}
	f.sendToPort(p)
}
