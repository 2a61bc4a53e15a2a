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

func unreachableAbout(m message) []byte {
	ip, _ := encap.ParseIP(m.frame()[pkt.MetaLen:])
	b := make([]byte, 1280)
	return b[:pkt.MetaLen+encap.PutUnreachable(b[pkt.MetaLen:], ip, encap.PortUnreachable, m.to.Addr())]
}

// A packet with a replaced address equals one that was sent from that address, and so does an error about it.
func TestReplaceAddress(t *testing.T) {
	for _, was := range []message{{from: client4, to: service4, flags: syn}, {from: client6, to: service6, udp: true, data: 9}} {
		is := was
		is.from = netip.AddrPortFrom(was.from.Addr().Next(), was.from.Port())
		out, back := was.frame(), unreachableAbout(is)
		ReplaceSrc(out, was.from.Addr(), is.from.Addr())
		ReplaceDst(out, was.from.Addr(), is.from.Addr()) // it has another destination
		ReplaceDst(back, is.from.Addr(), was.from.Addr())
		if !bytes.Equal(out, is.frame()) || !bytes.Equal(back, unreachableAbout(was)) {
			t.Errorf("%+v becomes %x, and an error about it %x", was, out, back)
		}
	}
}

func TestPacketsWithoutPortsStayUnchanged(t *testing.T) {
	empty, used := newPort(t, newRoundRobin()), newPort(t, newRoundRobin("10.10.0.11"))
	used.connect(client4, service4)
	withProtocol := func(protocol uint8, offset byte) []byte {
		frame := laterFragment(service4.Addr(), client4.Addr(), 1)
		frame[pkt.MetaLen+7], frame[pkt.MetaLen+9] = offset, protocol
		return frame
	}
	for name, want := range map[string][]byte{"no IP": make([]byte, 40), "GRE": withProtocol(47, 0), "a fragment of GRE": withProtocol(47, 2)} {
		frame := bytes.Clone(want)
		NewAlias(client4.Addr(), client4.Addr().Next()).In(frame)
		ReplaceSrc(frame, client4.Addr(), service4.Addr())
		if name != "GRE" {
			ReplaceSrcPort(frame, 7)
		}
		ip, err := encap.ParseIP(frame[pkt.MetaLen:])
		for _, p := range []*port{empty, used} {
			if p.In(frame) != Pass || err == nil && p.Out(frame, ip, p.b, false) != Pass || !bytes.Equal(frame, want) {
				t.Errorf("%s does not pass, or becomes %x", name, frame)
			}
		}
	}
}

// A router may quote only eight bytes of TCP (RFC 792), which end before its checksum.
func TestShortQuote(t *testing.T) {
	ip, _ := encap.ParseIP(firstSYN.frame()[pkt.MetaLen:])
	frame := make([]byte, pkt.MetaLen+2*(encap.IPv4HeaderLen+8))
	encap.PutUnreachable(frame[pkt.MetaLen:], ip, encap.HostUnreachable, service4.Addr())
	ReplaceDstPort(frame, 7)
	p, _ := locate(frame)
	if q, ok := p.quoted(); !ok || q.TCP().SrcPort() != 7 {
		t.Errorf("the error becomes %x", frame)
	}
}
