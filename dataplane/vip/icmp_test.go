package vip

import (
	"net/netip"
	"testing"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/flowtrack"
)

// A router's "packet too big" error about a rewritten packet quotes the client's
// original packet when it is delivered.
func TestTooBig(t *testing.T) {
	for _, v6 := range []bool{false, true} {
		client, service, router, b := client4, service4, "10.10.0.1", newRoundRobin("10.10.0.11")
		if v6 {
			client, service, router, b = client6, service6, "fd00::1", newRoundRobin("fd00::11")
		}
		p := newPort(t, b)
		p.connect(client, service)
		sent := message{from: client, to: service, flags: ack, data: 1400}.frame()
		ip, _ := encap.ParseIP(sent[pkt.MetaLen:])
		p.Out(sent, ip, b, false)
		e := make([]byte, pkt.MetaLen+encap.MaxPacketTooBigLen)
		n := encap.PutFragNeeded(e[pkt.MetaLen:], ip, 1300, netip.MustParseAddr(router))
		if v6 {
			n = encap.PutPacketTooBig(e[pkt.MetaLen:], ip, 1300, netip.MustParseAddr(router))
		}
		e = e[:pkt.MetaLen+n]
		if v := p.In(e); v != Translated {
			t.Fatalf("v6=%v: verdict %v, want Translated", v6, v)
		}
		o, _ := locate(e)
		if o.icmpSum() != 0 || !v6 && !encap.IPv4(o.Packet).ChecksumOK() {
			t.Errorf("v6=%v: wrong checksum", v6)
		}
		q, ok := o.quoted()
		var k key
		k.SetPacket(&q.Parsed, flowtrack.Out)
		local, remote := k.Local(), k.Remote()
		if !ok || local != client || remote != service {
			t.Errorf("v6=%v: error quotes a packet %s → %s, want client → service", v6, local, remote)
		}
	}
}

// The client's ICMP error about a datagram from the VIP reaches the backend, and
// quotes the backend's datagram.
func TestClientUnreachable(t *testing.T) {
	b := newRoundRobin("10.10.0.11")
	p := newPort(t, b)
	sent, _ := p.send(message{from: client4, to: service4, udp: true})
	got := message{from: sent.to, to: client4, udp: true, data: 9}.frame()
	p.In(got)
	ip, _ := encap.ParseIP(got[pkt.MetaLen:])
	e := make([]byte, pkt.MetaLen+encap.MaxFragNeededLen)
	n := encap.PutUnreachable(e[pkt.MetaLen:], ip, encap.PortUnreachable, client4.Addr())
	e = e[:pkt.MetaLen+n]
	ip, _ = encap.ParseIP(e[pkt.MetaLen:])
	if v := p.Out(e, ip, b, false); v != Translated || ip.Dst() != sent.to.Addr() {
		t.Fatalf("ICMP error: verdict %v to %s, want it sent to the backend", v, ip.Dst())
	}
	o, _ := locate(e)
	q, ok := o.quoted()
	if !ok || q.Src() != sent.to.Addr() {
		t.Errorf("error does not quote the backend's datagram")
	}
}

// All fragments of a datagram go the same way as the first one, in both directions.
func TestFragments(t *testing.T) {
	p := newPort(t, newRoundRobin("10.10.0.11", "10.10.0.12"))
	for i, id := range []uint16{5, 6} {
		client := netip.AddrPortFrom(client4.Addr(), uint16(4000+i))
		sent, v := p.send(message{from: client, to: service4, udp: true, data: 8, id: id})
		if v != Translated {
			t.Fatal(v)
		}
		frame := laterFragment(client.Addr(), service4.Addr(), id)
		ip, _ := encap.ParseIP(frame[pkt.MetaLen:])
		if v := p.Out(frame, ip, p.b, false); v != Translated || ip.Dst() != sent.to.Addr() || !encap.IPv4(ip.Packet).ChecksumOK() {
			t.Errorf("second fragment: %v to %s, want the backend of the first one", v, ip.Dst())
		}
		if _, v := p.answer(message{from: sent.to, to: client, udp: true, data: 8, id: id}); v != Translated {
			t.Fatal(v)
		}
		frame = laterFragment(sent.to.Addr(), client.Addr(), id)
		ip, _ = encap.ParseIP(frame[pkt.MetaLen:])
		if v := p.In(frame); v != Translated || ip.Src() != service4.Addr() || !encap.IPv4(ip.Packet).ChecksumOK() {
			t.Errorf("second fragment of the answer: %v from %s, want it from the VIP", v, ip.Src())
		}
	}
	frame := laterFragment(client4.Addr(), service4.Addr(), 7)
	ip, _ := encap.ParseIP(frame[pkt.MetaLen:])
	if v := p.Out(frame, ip, p.b, false); v != Pass {
		t.Errorf("fragment without a first one: verdict %v, want Pass", v)
	}
	p.all.Look(p.all.clock.Load()+fragmentTimeout+1, p)
	frame = laterFragment(client4.Addr(), service4.Addr(), 6)
	ip, _ = encap.ParseIP(frame[pkt.MetaLen:])
	if v := p.Out(frame, ip, p.b, false); v != Pass {
		t.Errorf("fragment of a later datagram with the same identification: verdict %v, want Pass", v)
	}
}
