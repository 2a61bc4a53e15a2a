package dataplane

import (
	"context"
	"net/netip"

	"github.com/ovnd/ovnd/dataplane/internal/ether"
	"github.com/ovnd/ovnd/dataplane/lan"
	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/firewall"
	"github.com/ovnd/ovnd/internal/flow/flowtrack"
)

// A sandbox that is about to lose an address aborts the connections that use it: see [lan.Host.Abort]. Unlike a fault,
// an abort applies to the addresses of the sandbox's sockets, before any NAT.

// abort answers a TCP segment of an aborted connection with a reset, and returns the reset for its receiver, which takes
// the segment's way. It returns other super-packets unchanged.
func (f *forwarder) abort(p *Port, frame []byte) []byte {
	var ip flowtrack.Parsed
	if !ip.Parse(frame[min(pkt.MetaLen, len(frame)):]) || !p.cfg.Host.Aborts(ip.Src(), ip.Dst()) {
		return frame
	}
	reset := firewall.Reset(ip.Packet)
	if reset == nil || ip.TCP().Flags()&encap.TCPFlagRST != 0 {
		return frame
	}
	f.toDevice(p, firewall.Refusal(ip.Packet))
	return withMeta(reset)
}

// toDevice writes an IP packet of the switch's own to a port's device, past its NAT, rules and meter.
func (f *forwarder) toDevice(p *Port, packet []byte) {
	to := device{&p.writers[f.shard], ether.Addrs{Dst: *p.deviceMAC.Load()}} // the address may be another device's
	p.account.ledgers[f.shard].originated.add(1, len(packet))
	to.count(to.writeWhole(withMeta(packet)), 1, len(packet))
}

// ProbeConnections makes TCP connections of a host send a segment, and returns how many of them are on its networks.
// The answer is a reset if the other end has gone, or if the host aborts the connection. attempt counts the calls for
// the same connections.
func (s *Switch) ProbeConnections(ctx context.Context, host *lan.Host, flows []flowtrack.Flow, attempt int) (probed int) {
	hasAddr := func(e entry, a netip.Addr) bool { return e.port.has(a) || e.net.isOnLink(a) }
	for _, e := range s.table.Load().ports {
		if e.net == nil || e.port.cfg.Host != host || e.port.masquerade != nil {
			continue
		}
		for _, f := range flows {
			if f.Protocol != encap.ProtocolTCP || !hasAddr(e, f.Local.Addr()) {
				continue
			}
			select {
			case s.guards.deviceProbes <- probe{e.port, firewall.Probe(f.Local, f.Remote, attempt)}:
				probed++
			case <-ctx.Done():
				return probed
			}
		}
	}
	return probed
}
