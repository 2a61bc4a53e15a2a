package vip

import "net/netip"

// firstClientPort is where Linux's range of ports for clients begins
// (ip_local_port_range).
const firstClientPort = 32768

// An Alias is stateless NAT for a sandbox with two addresses: servers that listen on
// one of them can be reached at the other, too. It is safe for concurrent use.
type Alias struct {
	alias netip.Addr
	in    rewrite // addr → alias
	out   rewrite // alias → addr
}

// NewAlias returns the NAT that makes servers at alias reachable at addr. Both must be
// of the same family.
func NewAlias(addr, alias netip.Addr) *Alias {
	a, b := netip.AddrPortFrom(addr, 0), netip.AddrPortFrom(alias, 0)
	return &Alias{alias: alias, in: newRewrite(a, b), out: newRewrite(b, a)}
}

// Out handles a packet from the sandbox, after its metadata. It replaces the source
// address alias by addr.
func (a *Alias) Out(frame []byte) {
	if p, ok := locate(frame); ok && p.isFlow() && p.hasAddr(0, a.alias) {
		a.out.applyAddr(&p, 0)
	}
}

// In handles a packet to addr, after its metadata. A packet to a server is delivered to
// alias. A packet to a client's port is not changed: it answers a connection that the
// sandbox has opened from addr.
func (a *Alias) In(frame []byte) {
	p, ok := locate(frame)
	if !ok || !p.isFlow() || p.offset != 0 {
		return
	}
	if _, port := p.ports(); port < firstClientPort {
		a.in.applyAddr(&p, 1)
	}
}

// hasAddr reports whether the source (which is 0) or destination (1) is a.
func (p *packet) hasAddr(which int, a netip.Addr) bool {
	at, size := p.addrs()
	at += which * size
	got, _ := netip.AddrFromSlice(p.b[at : at+size])
	return got == a
}

// applyAddr rewrites the source (which is 0) or destination (1) address alone, with
// the checksums.
func (c *rewrite) applyAddr(p *packet, which int) {
	c.address(p, which)
	if p.offset == 0 {
		c.updateChecksum(p, c.pseudo)
	}
}
