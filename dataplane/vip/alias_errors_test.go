package vip

import (
	"bytes"
	"net/netip"
	"testing"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
)

// "Port unreachable" from the alias comes from the port's address, and quotes the client's datagram.
func TestAliasRefuses(t *testing.T) {
	addr, alias := netip.MustParseAddr("10.0.0.5"), netip.MustParseAddr("10.0.1.7")
	a := NewAlias(addr, alias)
	frame := message{from: client4, to: netip.AddrPortFrom(addr, 53), udp: true, data: 9}.frame()
	a.In(frame)
	ip, _ := encap.ParseIP(frame[pkt.MetaLen:])
	e := make([]byte, pkt.MetaLen+encap.MaxFragNeededLen)
	e = e[:pkt.MetaLen+encap.PutUnreachable(e[pkt.MetaLen:], ip, encap.PortUnreachable, alias)]
	a.Out(e)
	p, _ := locate(e)
	if q, ok := p.quoted(); !ok || p.Src() != addr || q.Dst() != addr || !encap.IPv4(p.Packet).ChecksumOK() {
		t.Errorf("the error is % x", p.Packet)
	}
}

// An error about a server's packet goes to the alias, and quotes the packet as the server has sent it. An error about a
// client's packet stays as it is.
func TestAliasGetsErrors(t *testing.T) {
	addr, alias := netip.MustParseAddr("10.0.0.5"), netip.MustParseAddr("10.0.1.7")
	a := NewAlias(addr, alias)
	for _, from := range []netip.AddrPort{netip.AddrPortFrom(alias, 53), netip.AddrPortFrom(addr, firstClientPort)} {
		for _, udp := range []bool{false, true} {
			frame := message{from: from, to: client4, udp: udp, data: 9}.frame()
			sent := bytes.Clone(frame[pkt.MetaLen:])
			a.Out(frame)
			ip, _ := encap.ParseIP(frame[pkt.MetaLen:])
			e := make([]byte, pkt.MetaLen+encap.MaxFragNeededLen)
			e = e[:pkt.MetaLen+encap.PutFragNeeded(e[pkt.MetaLen:], ip, 1000, client4.Addr())]
			a.In(e)
			p, _ := locate(e)
			if q, ok := p.quoted(); !ok || p.Dst() != from.Addr() || !bytes.Equal(q.Packet, sent) || !encap.IPv4(p.Packet).ChecksumOK() {
				t.Errorf("the error about a packet from %s is % x", from, p.Packet)
			}
		}
	}
}
