package dataplane

import (
	"net/netip"
	"slices"
	"time"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/packet/netem"
	"github.com/ovnd/ovnd/internal/policy/fault"
)

/* Faults

Each packet of this node's ports passes the faults of its network after NAT (package fault). A network without faults
costs one load of a nil pointer. The packets that a fault does not drop all wait at the faultRunner (fault_runner.go),
even for no time, so that they stay in order. fault_reset.go has the faults that refuse packets. */

const (
	// maxSpread is how long the first segment of a super-packet may wait for the last, so that it stays whole.
	maxSpread = time.Millisecond
	// deliveryGrace is how long the last delayed packet of a sandbox may take to reach another node. It may have to
	// wait for a session, and that node has to know its source still.
	deliveryGrace = 500 * time.Millisecond
	// recentRemoval is how long a removed port counts as a possible end of a fault that the switch gets late.
	recentRemoval = 30 * time.Second
)

// SetFaults replaces the faults of all networks. They apply to each packet that the switch reads after the call.
// The packets that wait for a fault that has ended go on at once.
func (s *Switch) SetFaults(faults []*fault.Fault) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return
	}
	s.faults = faults
	for id := range s.nets {
		s.publishLocked(id)
	}
	s.waitForReaders()
	s.delayed.releaseExcept(faults)
}

// FaultsBetween returns the faults on either direction of a flow between two endpoints of a network. protocol is
// the number in the IP header.
func (s *Switch) FaultsBetween(networkID string, protocol uint8, client, server netip.AddrPort) []*fault.Fault {
	if n := s.table.Load().networks[networkID]; n != nil {
		return n.faults.Between(protocol, client, server)
	}
	return nil
}

// FaultsOutside returns the faults on either direction of a flow between a sandbox and a host outside.
func (s *Switch) FaultsOutside(sandbox fault.Sandbox, protocol uint8, host netip.AddrPort) []*fault.Fault {
	for _, e := range s.table.Load().ports {
		if e.net != nil && e.net.star && e.port.cfg.Sandbox == sandbox {
			return e.net.faults.Between(protocol, netip.AddrPortFrom(e.port.cfg.Addrs[0], 0), host)
		}
	}
	return nil
}

// HasFaultEnd reports whether a port is at an end of a fault. With lately, a port that was removed a short time
// ago may have been.
func (s *Switch) HasFaultEnd(f *fault.Fault, lately bool) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if lately && time.Since(s.lastRemoved) < recentRemoval {
		return true
	}
	return slices.ContainsFunc(s.table.Load().ports, func(e entry) bool { return e.isAtEnd(f) })
}

// isAtEnd reports whether the entry has a port at an end of a fault.
func (e entry) isAtEnd(f *fault.Fault) bool {
	if e.port == nil || e.port.isInfrastructure() {
		return false
	}
	if e.net != nil { // only the directory has the service of a guest's endpoint
		if ep := e.net.snap.Endpoints.At(e.port.cfg.Addrs[0]); ep != nil && f.Matches(fault.NamesOf(ep.Name, ep.ServiceName)) {
			return true
		}
	}
	return f.Matches(e.port.names())
}

// AwaitDelayed returns when the packets of a sandbox that wait for faults are sent, and have had time to arrive.
// After limit it sends the rest early.
func (s *Switch) AwaitDelayed(sandbox fault.Sandbox, limit time.Duration) {
	deadline := time.Now().Add(limit)
	var waits []delayedSender
	var ports []*Port
	for _, e := range s.table.Load().ports {
		if sender, ok := s.delayed.senderAt(e.port); ok && e.port.cfg.Sandbox == sandbox {
			waits, ports = append(waits, sender), append(ports, e.port)
		}
	}
	for _, sender := range waits {
		select {
		case <-sender.empty:
		case <-time.After(min(time.Until(sender.lastDue), time.Until(deadline))): // its kernel may go on answering
		}
	}
	for _, p := range ports {
		s.delayed.flushFrom(p)
	}
	if len(ports) > 0 {
		time.Sleep(deliveryGrace)
	}
}

// isInfrastructure reports whether the port is a load balancer, a gateway or an uplink. These are never at an end of a fault.
func (p *Port) isInfrastructure() bool { return p.stack != nil && (p.stack.vips || p.stack.hub) }

// names returns those by which an end of a fault can mean the port.
func (p *Port) names() fault.Names {
	if p.cfg.Sandbox != nil {
		return p.cfg.Sandbox.Names()
	}
	return fault.NamesOf(p.cfg.Name, "")
}

// faultTableLocked returns the faults of a network, or nil.
func (s *Switch) faultTableLocked(snap *directory.Snapshot) *fault.Table {
	if len(s.faults) == 0 {
		return nil
	}
	names, sandboxes := make(map[netip.Addr]fault.Names), make(map[netip.Addr]fault.Sandbox)
	for _, p := range s.ports {
		if p == nil || p.cfg.NetworkID != snap.ID || p.isInfrastructure() {
			continue
		}
		for _, addr := range slices.Concat(p.cfg.Addrs, p.cfg.DerivedAddrs) {
			names[addr] = p.names()
			if p.cfg.Sandbox != nil {
				sandboxes[addr] = p.cfg.Sandbox
			}
		}
	}
	if isStar(snap) {
		return fault.NewGatewayTable(s.faults, sandboxes)
	}
	return fault.NewTable(s.faults, snap, names, sandboxes)
}

// lineOf returns the line of a packet after NAT, on a network with faults. ok is false if none applies.
func (n *network) lineOf(ip encap.IP) (line fault.Line, ok bool) {
	return n.faults.LineOf(ip, n.balancer())
}

// line is like lineOf. On a bridge the ports count, because the addresses may be anybody's.
func (p *packet) line() (line fault.Line, ok bool) {
	if !p.net.isBridge() || p.to.port == nil {
		return p.net.lineOf(p.ip)
	}
	return p.net.faults.LineBetween(p.ip, p.port.cfg.Addrs[0], p.to.port.cfg.Addrs[0], p.port.sw.isOutside)
}

// impair drops, refuses or delays a packet, and returns false if no fault applies to it.
func (f *forwarder) impair(p *packet) bool {
	line, ok := p.line()
	if !ok {
		return false
	}
	if line.Resets() && f.refuse(p) {
		line.CountRefused(p.plan.Count())
		return true
	}
	f.sendOnLine(p, line, false)
	return true
}

// sendOnLine drops or delays a packet. With isCopy it is a copy for p.port: see [delayedFrame].
func (f *forwarder) sendOnLine(p *packet, line fault.Line, isCopy bool) {
	f.segments = f.segments[:0]
	for range p.plan.Count() - 1 {
		f.segments = append(f.segments, fault.Fate{Size: p.plan.Len()})
	}
	f.segments = append(f.segments, fault.Fate{Size: p.plan.LastLen()})
	now := time.Now()
	d := delayedFrame{port: p.port, macs: p.macs, isCopy: isCopy, by: line.Send(f.segments, now)}

	first, last := f.segments[0].Wait, f.segments[len(f.segments)-1].Wait
	hasDrops := slices.ContainsFunc(f.segments, func(s fault.Fate) bool { return s.Verdict != netem.Arrives })
	if hasDrops || last-first > maxSpread {
		f.impairSegments(p, d, now)
	} else {
		d.frame, d.packets = cloneFrame(p.data()), len(f.segments)
		f.delay(d, now.Add(last))
	}
}

// impairSegments splits a super-packet whose segments have different fates. d lacks their frames.
func (f *forwarder) impairSegments(p *packet, d delayedFrame, now time.Time) {
	if f.segments[0].Verdict != netem.Arrives { // the first stands for all
		p.delivery.Stop()
	}
	for i, s := range f.segments {
		switch s.Verdict {
		case netem.Lost:
			f.drop(p.port, DropFault, 1)
		case netem.QueueFull:
			f.drop(p.port, DropFaultQueue, 1)
		case netem.Arrives:
			d.frame, d.packets = make([]byte, pkt.MetaLen+s.Size), 1 // metadata of a complete packet: zeros
			p.plan.Put(d.frame[pkt.MetaLen:], nil, 0, i, i+1)
			f.delay(d, now.Add(s.Wait))
		}
	}
}

func (f *forwarder) delay(d delayedFrame, due time.Time) {
	if !f.sw.delayed.add(d, due) {
		f.drop(d.port, DropFaultQueue, d.packets)
		d.by.Overflow(d.packets)
		d.free()
	}
}
