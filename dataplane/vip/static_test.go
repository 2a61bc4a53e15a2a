package vip

import (
	"bytes"
	"encoding/binary"
	"net/netip"
	"testing"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
)

// A packet with a replaced port equals one that was sent from that port: a segment, a ping, and an error about either.
func TestReplacePort(t *testing.T) {
	framed := func(packet []byte) []byte { return append(make([]byte, pkt.MetaLen), packet...) }
	segment := func(port uint16) []byte {
		return encap.NewTCPSegment(netip.AddrPortFrom(client4.Addr(), port), service4, encap.TCPFlagSYN, 7, 0, 0)
	}
	ping := func(id uint16) []byte {
		b := make([]byte, encap.IPv4HeaderLen+8)
		encap.PutIPv4(b, client4.Addr(), service4.Addr(), encap.ProtocolICMP, 8)
		icmp := b[encap.IPv4HeaderLen:]
		icmp[0] = 8 // echo request
		binary.BigEndian.PutUint16(icmp[4:], id)
		binary.BigEndian.PutUint16(icmp[2:], encap.Checksum(icmp, 0))
		return b
	}
	errorAbout := func(packet []byte) []byte {
		ip, _ := encap.ParseIP(packet)
		b := make([]byte, 1280)
		return b[:encap.PutUnreachable(b, ip, encap.HostUnreachable, service4.Addr())]
	}
	for name, from := range map[string]func(uint16) []byte{"segment": segment, "ping": ping} {
		out, back := framed(from(5060)), framed(errorAbout(from(6084)))
		if ReplaceSrcPort(out, 6084); !bytes.Equal(out, framed(from(6084))) {
			t.Errorf("the %s becomes %x", name, out)
		}
		if ReplaceDstPort(back, 5060); !bytes.Equal(back, framed(errorAbout(from(5060)))) {
			t.Errorf("an error about the %s becomes %x", name, back)
		}
	}
}
