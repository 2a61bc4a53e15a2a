package vip

import (
	"net/netip"
	"sync"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/flowtrack"
)

// firstClientPort is where Linux's range of ports for clients begins
// (ip_local_port_range).
const firstClientPort = 32768

// An Alias is NAT without flows for a sandbox with two addresses: servers that listen on
// one of them can be reached at the other, too. It is safe for concurrent use.
type Alias struct {
	alias   netip.Addr
	in      flowtrack.Rewrite // addr → alias
	out     flowtrack.Rewrite // alias → addr
	sockets *udpSockets

	mu         sync.Mutex
	fragmented flowtrack.Fragments[bool] // whether the first fragment went to alias
}

// NewAlias returns the NAT that makes servers at alias reachable at addr. Both must be
// of the same family.
func NewAlias(addr, alias netip.Addr) *Alias {
	a, b := netip.AddrPortFrom(addr, 0), netip.AddrPortFrom(alias, 0)
	return &Alias{alias: alias, in: flowtrack.NewRewrite(a, b), out: flowtrack.NewRewrite(b, a), sockets: &udpSockets{addr: addr, alias: alias}}
}

// FollowSockets makes In deliver UDP to the address at which the sandbox has a socket. pid returns a
// process in the sandbox's network namespace. Call it before the first packet.
func (a *Alias) FollowSockets(pid func() int) { a.sockets.pid = pid }

// Out handles a packet from the sandbox, after its metadata. It replaces the source
// address alias by addr.
func (a *Alias) Out(frame []byte) {
	var p packet
	switch {
	case !p.locate(frame) || p.Src() != a.alias:
	case p.FragmentOffset != 0 || p.HasPorts():
		a.out.ApplyAddr(&p.Parsed, flowtrack.Src)
	default:
		a.errorOut(&p)
	}
}

// errorOut translates an ICMP error, such as "port unreachable", about a packet to alias.
func (a *Alias) errorOut(p *packet) {
	if q, ok := p.quoted(); ok && q.Dst() == a.alias {
		a.out.ApplyIP(&p.Parsed, flowtrack.Src)
		a.out.ApplyAddr(&q.Parsed, flowtrack.Dst)
		p.updateICMPChecksum()
	}
}

// In handles a packet to addr, after its metadata. A packet to a server is delivered to
// alias. A packet to a client's port is not changed: it answers a connection that the
// sandbox has opened from addr.
func (a *Alias) In(frame []byte) {
	var p packet
	toAlias := false
	switch {
	case !p.locate(frame):
	case p.FragmentOffset != 0:
		toAlias = a.followsFirst(&p)
	case p.HasPorts():
		toAlias = a.isForAlias(p.Protocol, encap.UDP(p.Payload()).DstPort()) // TCP has its ports at the same place
		if p.MoreFragments {
			a.noteFirst(&p, toAlias)
		}
	default:
		a.errorIn(&p)
	}
	if toAlias {
		a.in.ApplyAddr(&p.Parsed, flowtrack.Dst)
	}
}

// errorIn translates an ICMP error about a packet from alias. Without "fragmentation needed" a server would never
// learn that the path to a client is narrow.
func (a *Alias) errorIn(p *packet) {
	q, ok := p.quoted()
	if ok && q.Src() == a.sockets.addr && a.isForAlias(q.Protocol, encap.UDP(q.Payload()).SrcPort()) {
		a.in.ApplyIP(&p.Parsed, flowtrack.Dst)
		a.in.ApplyAddr(&q.Parsed, flowtrack.Src)
		p.updateICMPChecksum()
	}
}

// isForAlias reports whether the sandbox's socket with a port is at alias.
func (a *Alias) isForAlias(protocol uint8, port uint16) bool {
	if protocol == encap.ProtocolUDP {
		if b := a.sockets.bindingOf(port); b != unbound {
			return b == aliasListening || b == aliasConnected
		}
	}
	return port < firstClientPort
}

// noteFirst records where a first fragment goes.
func (a *Alias) noteFirst(p *packet, toAlias bool) {
	id, _ := p.DatagramKey() // without one, later fragments follow the newest datagram
	a.mu.Lock()
	defer a.mu.Unlock()
	a.fragmented.Add(id, toAlias)
}

// followsFirst reports whether a later fragment of TCP or UDP goes to alias. One that has overtaken
// its first fragment goes where the newest datagram went.
func (a *Alias) followsFirst(p *packet) bool {
	if p.Protocol != encap.ProtocolUDP && p.Protocol != encap.ProtocolTCP {
		return false
	}
	id, _ := p.DatagramKey()
	a.mu.Lock()
	defer a.mu.Unlock()
	toAlias, _ := a.fragmented.Find(id)
	return toAlias
}
