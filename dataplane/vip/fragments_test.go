package vip

import (
	"net/netip"
	"testing"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
)

// laterFragment returns the last fragment of a UDP datagram.
func laterFragment(from, to netip.Addr, id uint16) []byte {
	frame := make([]byte, pkt.MetaLen+encap.IPv4HeaderLen+8)
	h := encap.PutIPv4(frame[pkt.MetaLen:], from, to, encap.ProtocolUDP, 8)
	h.SetID(id)
	h[6], h[7] = 0, 2 // offset 16
	h.UpdateChecksum()
	return frame
}

// wantDelivered passes a released fragment to the table again, as the switch does.
func (p *port) wantDelivered(frame []byte, from netip.Addr) {
	p.t.Helper()
	v := p.In(frame)
	if h := encap.IPv4(frame[pkt.MetaLen:]); v == Consumed || h.Src() != from || !h.ChecksumOK() {
		p.t.Errorf("released fragment: verdict %v from %s, want it delivered from %s", v, h.Src(), from)
	}
}

func TestFragmentsInAnyOrder(t *testing.T) {
	p := newPort(t, newRoundRobin("10.10.0.11"))
	sent, _ := p.send(message{from: client4, to: service4, udp: true, data: 8})
	backend, direct := sent.to, netip.AddrPortFrom(sent.to.Addr(), 53)
	for id, c := range map[uint16]struct {
		from netip.AddrPort
		want netip.Addr
	}{1: {backend, service4.Addr()}, 2: {direct, direct.Addr()}} {
		if v := p.In(laterFragment(backend.Addr(), client4.Addr(), id)); v != Consumed {
			t.Fatalf("fragment before the first one: verdict %v, want Consumed", v)
		}
		p.answer(message{from: c.from, to: client4, udp: true, data: 8, id: id})
		frame, toClient := p.job()
		if !toClient {
			t.Error("the fragment is not for the client")
		}
		p.wantDelivered(frame, c.want)
		p.wantDelivered(laterFragment(backend.Addr(), client4.Addr(), id), c.want)
		p.idle()
	}
}

// The table loses no fragment: those that it has no room for, or no first one, pass unchanged.
func TestFragmentsWithoutAFirstOne(t *testing.T) {
	p := newPort(t, newRoundRobin("10.10.0.11"))
	sent, _ := p.send(message{from: client4, to: service4, udp: true, data: 8})
	for id := range uint16(maxEarly) {
		p.In(laterFragment(sent.to.Addr(), client4.Addr(), id))
	}
	p.wantDelivered(laterFragment(sent.to.Addr(), client4.Addr(), maxEarly), sent.to.Addr())
	p.all.Look(p.all.clock.Load()+earlyTimeout+1, p)
	if len(p.resets) != maxEarly {
		t.Fatalf("%d fragments were released, want %d", len(p.resets), maxEarly)
	}
	p.wantDelivered(p.resets[maxEarly-1], sent.to.Addr())
}
