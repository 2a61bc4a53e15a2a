package vip

import (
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
