package flowlog

import (
	"net/netip"
	"time"

	"github.com/ovnd/ovnd/internal/flow/flowtrack"
)

// This file counts the TCP connections and UDP flows of one port of the switch, for the flow log.
//
//	meter.go           the flow of a packet
//	meter_tcp.go       handshake, bytes and end of a connection
//	meter_table.go     the open flows and their limit
//	meter_report.go    when a flow enters the log
//	meter_delivery.go  datagrams that the switch drops
//	meter_name.go      the TLS name of a server outside, and the decision about it
//	meter_handover.go  flows that began before the meter
//
// A meter sees packets as the port does, so a flow to a VIP is one flow, whichever backends are tried. The port's
// filter (package firewall) sees the packets after NAT, and exists only if the port has rules.
//
// After a crash, a node infers the direction of open connections from the task's sockets, or asks the guest. That fails
// for unconnected UDP sockets, and for a server that has closed its listener. If that server's port is above 32767, the
// node takes the server for the client, and the row has no remark.

// A Namer knows the ends of a port's flows. The switch's workers call it, so it must not block.
type Namer interface {
	// Edge names a flow. ok is false if another meter of this node counts it.
	Edge(f flowtrack.Flow) (e Edge, ok bool)
	// Awaits reports whether an address belongs to the network, but gossip has not announced its owner yet.
	Awaits(addr netip.Addr) bool
	// Denied reports whether a flow that has failed is forbidden.
	Denied(f flowtrack.Flow) bool
}

// numTables keeps workers from waiting for each other.
const numTables = 16

// A Meter counts the flows of one port. All methods are safe for concurrent use, and do nothing if it is nil.
type Meter struct {
	log   *Log
	namer Namer
	// The rest is set before the first packet.
	inherited  bool   // the previous process has handed over the port's flows
	doubtUntil int64  // Unix time before which a datagram may belong to a flow that the meter has missed
	unregister func() // nil without a Registry

	tables [numTables]table
}

// NewMeter returns a meter. The caller must close it after the port's last packet.
func NewMeter(log *Log, namer Namer) *Meter {
	m := &Meter{log: log, namer: namer}
	for i := range m.tables {
		m.tables[i].meter = m
	}
	return m
}

// Out counts an IP packet from the port. b has at least its headers. The result is nil, unless the packet is a datagram
// of a flow that has no verdict yet.
func (m *Meter) Out(b []byte) *Delivery { return m.OutVia(b, netip.Addr{}) }

// OutVia is like Out for a packet that is routed via the endpoint nextHop. The log names that endpoint as the server.
func (m *Meter) OutVia(b []byte, nextHop netip.Addr) *Delivery {
	if m == nil {
		return nil
	}
	return m.count(b, flowtrack.Out, nextHop)
}

// In is like Out for a packet to the port.
func (m *Meter) In(b []byte) {
	if m != nil {
		m.count(b, flowtrack.In, netip.Addr{})
	}
}

// Close ends all flows.
func (m *Meter) Close() {
	if m == nil {
		return
	}
	for i := range m.tables {
		m.tables[i].endAll(time.Now())
	}
	if m.unregister != nil {
		m.unregister()
	}
}

// A key lacks the port's own address, which may be an alias in one direction.
type key = flowtrack.Key

// A packet is an IP packet with its flow.
type packet struct {
	flowtrack.Parsed
	key     key
	dir     flowtrack.Direction
	nextHop netip.Addr // zero: its destination
}

func (p *packet) setKey(dir flowtrack.Direction) {
	p.dir = dir
	p.key.SetPacket(&p.Parsed, dir)
	p.key.ClearLocalAddr()
}

// local returns the port's address in the packet.
func (p *packet) local() netip.Addr {
	if p.dir == flowtrack.In {
		return p.Dst()
	}
	return p.Src()
}

func (m *Meter) tableOf(k *key) *table {
	h := k.LocalPort ^ k.RemotePort
	return &m.tables[(h^h>>1^h>>5)%numTables] // Linux gives clients even ports
}

func (m *Meter) count(b []byte, dir flowtrack.Direction, nextHop netip.Addr) *Delivery {
	p := packet{nextHop: nextHop}
	if !p.Parse(b) {
		return nil
	}
	if !p.HasPorts() {
		m.icmp(&p.Parsed, dir)
		return nil
	}
	p.setKey(dir)
	t := m.tableOf(&p.key)
	if !p.key.IsTCP() {
		return t.datagram(&p)
	}
	t.segment(&p)
	return nil
}

// Codes of "destination unreachable" (RFC 792, RFC 1812 §5.2.7.1).
const (
	codePort           = 3
	codeNetProhibited  = 9
	codeHostProhibited = 10
	codeFiltered       = 13
)

// The same codes in ICMPv6 (RFC 4443 §3.1).
const (
	codeProhibited6 = 1
	codePort6       = 4
	codePolicy6     = 5
	codeReject6     = 6
)

// verdictOf returns the verdict for "destination unreachable".
func verdictOf(p *flowtrack.Parsed) Verdict {
	code := p.Payload()[1]
	if p.Is6() {
		switch code {
		case codePort6:
			return Refused
		case codeProhibited6, codePolicy6, codeReject6:
			return Denied
		}
		return NoAnswer
	}
	switch code {
	case codePort:
		return Refused
	case codeNetProhibited, codeHostProhibited, codeFiltered:
		return Denied
	}
	return NoAnswer
}

// icmp marks an unanswered flow as failed if p is an ICMP error about that flow.
func (m *Meter) icmp(p *flowtrack.Parsed, dir flowtrack.Direction) {
	q, ok := p.Quoted()
	if !ok || !p.IsUnreachable() {
		return
	}
	quoted := packet{Parsed: q}
	quoted.setKey(dir.Reverse())
	m.tableOf(&quoted.key).unreachable(quoted.key, verdictOf(p))
}
