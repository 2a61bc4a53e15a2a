package dataplane

import (
	"context"
	"net/netip"
	"time"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/flow/firewall"
	"github.com/ovnd/ovnd/internal/flow/flowtrack"
)

// A fault that resets answers each packet as rules answer a denied one. An idle connection has no packet to answer,
// so the switch probes it.

const (
	// resetTimeout limits the wait for the end of probed connections. It is far below the lease of a fault.
	resetTimeout = 2 * time.Second
	// The time between two rounds of probes doubles. Linux answers a socket's probes at most twice a second.
	firstProbeWait = 2 * time.Millisecond
	lastProbeWait  = 250 * time.Millisecond
)

// refuse drops a packet, and tells its sender. The receiver of a TCP segment gets a reset too. It returns false
// for a reset, which has to pass.
func (f *forwarder) refuse(p *packet) bool {
	parsed := flowtrack.Parsed{IP: p.ip}
	isSegment := parsed.Protocol == encap.ProtocolTCP && parsed.HasPorts()
	if isSegment && parsed.TCP().Flags()&encap.TCPFlagRST != 0 {
		return false
	}
	if p.port.flows != nil {
		p.port.flows.Refuse(p.ip)
	}
	f.dropPacket(p, DropFault)
	f.sw.guards.enqueue(refusal{port: p.port, macs: p.macs, abort: isSegment && !parsed.IsSYN(), byFault: true}, p.ip.Packet)
	return true
}

// A probe is a [firewall.Probe] for a port.
type probe struct {
	port   *Port
	packet []byte
}

// ResetConnections ends the open TCP connections that faults refuse. It returns when they have ended, or after 2 s;
// a connection that is left ends with its next packet.
func (s *Switch) ResetConnections() {
	ctx, cancel := context.WithTimeout(context.Background(), resetTimeout)
	defer cancel()
	wait := backoff.New(firstProbeWait, lastProbeWait)
	for attempt := 0; ; attempt++ {
		probes := s.resetProbes(attempt)
		for _, p := range probes {
			select {
			case s.guards.probes <- p:
			case <-ctx.Done():
				return
			}
		}
		if len(probes) == 0 || !wait.Wait(ctx) {
			return
		}
	}
}

// resetProbes returns a probe for each open TCP connection that a fault refuses.
func (s *Switch) resetProbes(attempt int) (probes []probe) {
	for _, e := range s.table.Load().ports {
		if e.net == nil || e.net.faults == nil || e.port.cfg.Sandbox == nil || !e.net.faults.Has(e.port.cfg.Addrs[0]) {
			continue
		}
		backends := make(map[netip.AddrPort]netip.AddrPort) // by client
		for _, f := range e.port.flowsToVIPs() {
			if f.Protocol == encap.ProtocolTCP {
				backends[f.Local] = f.Remote
			}
		}
		for _, socket := range e.port.cfg.Sandbox.Connections() {
			f, passes := e.port.outsideFlow(socket)
			remote := f.Remote
			if backend, ok := backends[f.Local]; ok && e.net.fib.At(remote.Addr()).vip {
				remote = backend
			}
			if f.Protocol == encap.ProtocolTCP && passes && e.net.resets(f.Local, remote) {
				probes = append(probes, probe{e.port, firewall.Probe(f.Local, f.Remote, attempt)})
			}
		}
	}
	return probes
}

// resets reports whether a fault refuses the segments of a connection. Its addresses are those after NAT.
func (n *network) resets(from, to netip.AddrPort) bool {
	segment, _ := encap.ParseIP(encap.NewTCPSegment(from, to, encap.TCPFlagACK, 0, 0, 0)) // it is well-formed
	line, ok := n.lineOf(segment)
	return ok && line.Resets()
}
