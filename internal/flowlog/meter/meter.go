// Package meter counts the TCP connections and UDP flows of one port of the switch, for the flow log.
//
//	meter.go   the flow of a packet
//	tcp.go     handshake, bytes and end of a connection
//	table.go   the open flows, their limit and their timeouts
//
// A meter sees packets as the port does, so a flow to a VIP is one flow, whichever backends are tried. The port's
// filter (package firewall) sees them as the wire does, and exists only with rules. Only IPv4 is counted.
package meter

import (
	"encoding/binary"
	"net/netip"
	"time"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/firewall"
	"github.com/ovnd/ovnd/internal/flowlog"
)

// A Namer knows the ends of a port's flows. The switch's workers call it, so it must not block.
type Namer interface {
	// Edge names a new flow. ok is false if another place of this node counts it.
	Edge(f firewall.Flow) (e flowlog.Edge, ok bool)
	// Denied reports whether a flow that has failed is forbidden.
	Denied(f firewall.Flow) bool
}

// numTables keeps workers from waiting for each other.
const numTables = 16

// A Meter counts the flows of one port. All methods are safe for concurrent use, and do nothing if it is nil.
type Meter struct {
	log    *flowlog.Log
	namer  Namer
	tables [numTables]table
}

// New returns a meter. The caller must close it after the port's last packet.
func New(log *flowlog.Log, namer Namer) *Meter {
	m := &Meter{log: log, namer: namer}
	for i := range m.tables {
		m.tables[i].meter = m
	}
	return m
}

// A direction is an index of arrays.
type direction uint8

const (
	out direction = iota // from the port
	in
)

func (d direction) reverse() direction { return 1 - d }

// Out counts an IP packet from the port. b has at least its headers.
func (m *Meter) Out(b []byte) {
	if m != nil {
		m.count(b, out)
	}
}

// In is like Out for a packet to the port.
func (m *Meter) In(b []byte) {
	if m != nil {
		m.count(b, in)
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
}

// A key identifies a flow. It lacks the port's own address, which may be an alias in one direction.
type key struct {
	remote                [4]byte
	localPort, remotePort uint16
	protocol              uint32
}

// A packet is what a meter reads of an IP packet.
type packet struct {
	key       key
	local     [4]byte
	dir       direction
	transport []byte // from its header on; may lack the end
	length    int    // of transport, with the end
	fragment  bool   // the first one
}

// minTransport is how much of a transport header an ICMP error quotes (RFC 792).
const minTransport = 8

// parse reads the IP header and the ports. It returns false for packets that have none.
func (p *packet) parse(b []byte, dir direction) bool {
	ip := encap.IPv4(b)
	if len(b) < encap.IPv4HeaderLen || b[0]>>4 != 4 || ip.HeaderLen() < encap.IPv4HeaderLen ||
		min(len(b), ip.TotalLen()) < ip.HeaderLen()+minTransport || ip.FragmentOffset() != 0 {
		return false
	}
	p.dir, p.fragment = dir, ip.MoreFragments()
	p.transport, p.length = b[ip.HeaderLen():], ip.TotalLen()-ip.HeaderLen()
	src, dst := binary.BigEndian.Uint16(p.transport), binary.BigEndian.Uint16(p.transport[2:])
	if dir == out {
		p.local, p.key = [4]byte(b[12:]), key{[4]byte(b[16:]), src, dst, uint32(ip.Protocol())}
	} else {
		p.local, p.key = [4]byte(b[16:]), key{[4]byte(b[12:]), dst, src, uint32(ip.Protocol())}
	}
	return true
}

func (k key) isTCP() bool { return k.protocol == uint32(encap.ProtocolTCP) }

func (k key) flow(local [4]byte, opener direction) firewall.Flow {
	return firewall.Flow{
		Protocol: uint8(k.protocol), Inbound: opener == in,
		Local:  netip.AddrPortFrom(netip.AddrFrom4(local), k.localPort),
		Remote: netip.AddrPortFrom(netip.AddrFrom4(k.remote), k.remotePort),
	}
}

func (m *Meter) tableOf(k key) *table {
	h := k.localPort ^ k.remotePort
	return &m.tables[(h^h>>1^h>>5)%numTables] // Linux gives clients even ports
}

func (m *Meter) count(b []byte, dir direction) {
	var p packet
	if !p.parse(b, dir) {
		return
	}
	switch uint8(p.key.protocol) {
	case encap.ProtocolTCP:
		if len(p.transport) >= encap.TCPHeaderLen {
			m.tableOf(p.key).segment(&p)
		}
	case encap.ProtocolUDP:
		m.tableOf(p.key).datagram(&p)
	case encap.ProtocolICMP:
		m.icmp(&p)
	}
}

// "Destination unreachable", and its codes (RFC 792, RFC 1812 §5.2.7.1).
const (
	icmpUnreachable = 3

	codePort           = 3
	codeFragmentation  = 4
	codeNetProhibited  = 9
	codeHostProhibited = 10
	codeFiltered       = 13
)

// icmp makes a flow fail if an error quotes it before it has had an answer.
func (m *Meter) icmp(p *packet) {
	var quoted packet
	code := p.transport[1]
	if p.transport[0] != icmpUnreachable || code == codeFragmentation || !quoted.parse(p.transport[minTransport:], p.dir.reverse()) {
		return
	}
	verdict := flowlog.NoAnswer
	switch code {
	case codePort:
		verdict = flowlog.Refused
	case codeNetProhibited, codeHostProhibited, codeFiltered:
		verdict = flowlog.Denied
	}
	m.tableOf(quoted.key).unreachable(quoted.key, verdict)
}
