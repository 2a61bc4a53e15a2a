package vip

import (
	"net/netip"
	"testing"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
)

// A connection that both sides have closed stays in the table until each has
// acknowledged the other's FIN, even if lost segments are repeated late.
func TestClosing(t *testing.T) {
	p := newPort(t, newRoundRobin("10.10.0.11"))
	now := uint32(10)
	p.all.Look(now, p)
	from, to := p.connect(client4, service4)
	out := func(flags uint16, seq, acked uint32) {
		p.send(message{from: client4, to: service4, flags: flags, seq: seq, ack: acked})
	}
	in := func(flags uint16, seq, acked uint32, data int) Verdict {
		_, v := p.answer(message{from: to, to: from, flags: flags, seq: seq, ack: acked, data: data})
		return v
	}
	lives := func(what string, n uint32) {
		t.Helper()
		now += n
		if p.all.Look(now, p); !p.Live() {
			t.Fatalf("%s: flow ended within %d s", what, n)
		}
	}
	out(fin|ack, 100, 500)
	in(fin|ack, 600, 100, 50)
	lives("no FIN acknowledged, data missing", 60)
	if v := in(ack, 500, 101, 100); v != Translated {
		t.Errorf("repeated data: verdict %v, want Translated", v)
	}
	lives("server's FIN not acknowledged", 60)
	out(ack, 101, 651)
	lives("both FINs acknowledged", 2)
	now += 3
	if p.all.Look(now, p); p.Live() {
		t.Error("flow still exists after both acknowledged the FINs")
	}
}

// If a backend answers while the table gives it up, the answer does not count as an
// opened or closed connection.
func TestLateAnswer(t *testing.T) {
	b := newRoundRobin("10.10.0.11")
	p := newPort(t, b)
	m, _ := p.send(message{from: client4, to: service4, flags: syn, seq: 7})
	k := outKeyOf(encap.ProtocolTCP, client4, service4)
	f := p.find(&k)
	if !f.endUnanswered() {
		t.Fatal("endUnanswered = false, want true")
	}
	if _, v := p.answer(message{from: m.to, to: m.from, flags: synAck, ack: 8}); v != Pass {
		t.Errorf("late answer: verdict %v, want Pass", v)
	}
	p.end(f)
	if x := b.backends[0]; x.opened != 0 || x.closed != 0 {
		t.Errorf("backend %+v, want no connections opened or closed", *x)
	}
}

// A sandbox that sends datagrams to many addresses still gets roundRobin in the normal
// order.
func TestManyDestinations(t *testing.T) {
	b := newRoundRobin("10.10.0.11", "10.10.0.12")
	p := newPort(t, b)
	for i := range uint32(len(recentUDP{})) {
		p.noteUDP(i)
	}
	for i := range 6 {
		client := netip.AddrPortFrom(client4.Addr(), uint16(40000+i))
		if m, v := p.send(message{from: client, to: service4, udp: true}); v != Translated || m.to.Addr() != b.backends[i%2].addr {
			t.Errorf("flow %d goes to %s: %v, want the next backend", i, m.to, v)
		}
	}
}

// One sandbox cannot use all the room for UDP flows.
func TestUDPShareOfPort(t *testing.T) {
	p := newPort(t, newRoundRobin("10.10.0.11"))
	p.all.limit = 12 // 6 for UDP, 4 of these for this port
	translated := 0
	for i := range 6 {
		client := netip.AddrPortFrom(client4.Addr(), uint16(40000+i))
		if _, v := p.send(message{from: client, to: service4, udp: true}); v == Translated {
			translated++
		}
	}
	if translated != 4 {
		t.Errorf("%d UDP flows of one port, want 4", translated)
	}
}

// A SYN that a backend may ignore because of its contents goes to the balancer.
// Otherwise the backend would count as unresponsive for other clients.
func TestUnusualSYNs(t *testing.T) {
	b := newRoundRobin("10.10.0.11")
	p := newPort(t, b)
	out := func(frame []byte) Verdict {
		ip, err := encap.ParseIP(frame[pkt.MetaLen:])
		if err != nil {
			t.Fatal(err)
		}
		return p.Out(frame, ip, b, false)
	}
	of := message{from: client4, to: service4, flags: syn}
	bad := of.frame()
	bad[pkt.MetaLen+encap.IPv4HeaderLen+encap.TCPChecksumOffset]++
	if v := out(bad); v != Pass {
		t.Errorf("wrong TCP checksum: verdict %v, want Pass", v)
	}
	bad = of.frame()
	bad[pkt.MetaLen+10]++
	if v := out(bad); v != Pass {
		t.Errorf("wrong IPv4 header checksum: verdict %v, want Pass", v)
	}
	for _, option := range []byte{19, 29} { // TCP-MD5 (RFC 2385), TCP-AO (RFC 5925)
		if v := out(withOptions(1, 1, option, 2)); v != Pass {
			t.Errorf("TCP option %d: verdict %v, want Pass", option, v)
		}
	}
	if v := out(withOptions(2, 4, 5, 180, 1, 3, 3, 7, 4, 2, 0, 19)); v != Translated {
		t.Errorf("common TCP options: verdict %v, want Translated", v)
	}
	of.partial, of.from = true, netip.AddrPortFrom(client4.Addr(), 41000)
	if v := out(of.frame()); v != Translated {
		t.Errorf("partial checksum: verdict %v, want Translated", v)
	}
}

// An ICMP error that quotes a SYN with a wrong sequence number does not make the
// table give up the backend: its sender may have guessed addresses and ports.
func TestForgedUnreachable(t *testing.T) {
	b := newRoundRobin("10.10.0.11", "10.10.0.12")
	p := newPort(t, b)
	m, _ := p.send(message{from: client4, to: service4, flags: syn, seq: 7})
	forged := message{from: m.from, to: m.to, flags: syn, seq: 8}.frame()
	ip, _ := encap.ParseIP(forged[pkt.MetaLen:])
	e := make([]byte, pkt.MetaLen+encap.MaxPacketTooBigLen)
	n := encap.PutUnreachable(e[pkt.MetaLen:], ip, encap.HostUnreachable, netip.MustParseAddr("10.10.0.66"))
	if v := p.In(e[:pkt.MetaLen+n]); v != Translated {
		t.Errorf("verdict %v, want Translated", v)
	}
	p.idle()
}

// A backend that has answered is given up only after an ICMP error from itself, not
// from another address.
func TestForgedUnreachableUDP(t *testing.T) {
	b := newRoundRobin("10.10.0.11", "10.10.0.12")
	p := newPort(t, b)
	datagram := message{from: client4, to: service4, udp: true, data: 9}
	m, _ := p.send(datagram)
	p.answer(message{from: m.to, to: m.from, udp: true, data: 9})
	for _, tc := range []struct {
		from string
		want Verdict
		then string
	}{
		{"10.10.0.66", Translated, "10.10.0.11"},
		{"10.10.0.12", Translated, "10.10.0.11"},
		{"10.10.0.11", Consumed, "10.10.0.12"},
	} {
		ip, _ := encap.ParseIP(m.frame()[pkt.MetaLen:])
		e := make([]byte, pkt.MetaLen+encap.MaxPacketTooBigLen)
		n := encap.PutUnreachable(e[pkt.MetaLen:], ip, encap.PortUnreachable, netip.MustParseAddr(tc.from))
		v := p.In(e[:pkt.MetaLen+n])
		if next, _ := p.send(datagram); v != tc.want || next.to.Addr().String() != tc.then {
			t.Errorf("ICMP error from %s: verdict %v, next datagram goes to %s", tc.from, v, next.to.Addr())
		}
	}
}

// withOptions returns a SYN with TCP options. Their length must be a multiple of
// four bytes.
func withOptions(options ...byte) []byte {
	frame := message{from: client4, to: service4, flags: syn, data: len(options)}.frame()
	b := frame[pkt.MetaLen:]
	h := encap.TCP(b[encap.IPv4HeaderLen:])
	copy(h[encap.TCPHeaderLen:], options)
	h[12] = byte(encap.TCPHeaderLen+len(options)) / 4 << 4
	h.SetChecksum(0)
	ip := encap.IP{Packet: b, Transport: encap.IPv4HeaderLen, Protocol: encap.ProtocolTCP}
	h.SetChecksum(encap.Checksum(h, ip.PseudoSum(len(h))))
	return frame
}
