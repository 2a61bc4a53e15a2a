package vip

import (
	"net/netip"
	"testing"
)

// Connections from one source port to two VIPs get the same backend. NAT keeps them
// apart.
func TestTwoVIPs(t *testing.T) {
	for _, udp := range []bool{false, true} {
		p := newPort(t, newRoundRobin("10.10.0.11"))
		other := netip.MustParseAddrPort("10.10.0.4:80")
		seen := make(map[netip.AddrPort]netip.AddrPort)
		for _, service := range []netip.AddrPort{service4, other} {
			m, v := p.send(message{from: client4, to: service, udp: udp, flags: syn, seq: 7})
			if _, twice := seen[m.from]; v != Translated || twice {
				t.Fatalf("udp=%v: packet to %s leaves from %s: %v, want a port that is not in use", udp, service, m.from, v)
			}
			seen[m.from] = service
		}
		for from, service := range seen {
			m, v := p.answer(message{from: netip.MustParseAddrPort("10.10.0.11:80"), to: from, udp: udp, flags: synAck, ack: 8})
			if v != Translated || m.from != service || m.to != client4 {
				t.Errorf("udp=%v: answer delivered from %s to %s, want it from the right VIP", udp, m.from, m.to)
			}
		}
	}
}

// A port that NAT chooses is one of a client, so that no filter takes the flow for an inbound one.
func TestNATPortIsEphemeral(t *testing.T) {
	p := newPort(t, newRoundRobin("10.10.0.11"))
	for i := range byte(50) {
		service := netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 10, 1, i}), 80)
		if m, v := p.send(message{from: client4, to: service, udp: true}); v != Translated || m.from != client4 && m.from.Port() < firstClientPort {
			t.Fatalf("packet to %s leaves from %s: %v", service, m.from, v)
		}
	}
}

// The SYN-ACK was lost, and gVisor answers the repeated SYN with an ACK. From the backend's own address, that
// would draw a valid reset from the client's kernel, and end the connection that the next SYN-ACK opens.
func TestACKOfRepeatedSYN(t *testing.T) {
	p := newPort(t, newRoundRobin("10.10.0.11"))
	first, _ := p.send(message{from: client4, to: service4, flags: syn, seq: 7})
	for _, flags := range []uint16{ack, synAck} {
		if m, v := p.answer(message{from: first.to, to: client4, flags: flags, ack: 8}); v != Translated || m.from != service4 {
			t.Errorf("flags %#x are delivered from %s: %v, want them from the service", flags, m.from, v)
		}
	}
	p.idle()
}

// The client already has a direct connection to the backend from the same port,
// which the table does not know. Packets that do not answer the SYN belong to that
// connection, and the backend gets another SYN from a different port.
func TestDirectConnectionFirst(t *testing.T) {
	b := newRoundRobin("10.10.0.11", "10.10.0.12")
	p := newPort(t, b)
	first, _ := p.send(message{from: client4, to: service4, flags: syn, seq: 7})
	// The backend answers a SYN for a connection that is open (RFC 5961 §4.2).
	if m, v := p.answer(message{from: first.to, to: client4, flags: ack, seq: 100, ack: 99}); v != Pass || m.from != first.to {
		t.Errorf("segment of the direct connection: %v, from %s, want it unchanged", v, m.from)
	}
	for _, flags := range []uint16{synAck, rst | ack} {
		if _, v := p.answer(message{from: first.to, to: client4, flags: flags, ack: 77}); v != Pass {
			t.Errorf("answer to another SYN: verdict %v, want Pass", v)
		}
	}
	frame, toClient := p.job()
	second := parse(t, frame)
	if toClient || second.to != first.to || second.from.Port() == client4.Port() || second.seq != 7 || second.flags != syn {
		t.Fatalf("%+v is sent, want the SYN from another port", second)
	}
	if m, v := p.answer(message{from: second.to, to: second.from, flags: synAck, ack: 8}); v != Translated || m.to != client4 || m.from != service4 {
		t.Errorf("SYN-ACK delivered as %+v: %v, want it from the service", m, v)
	}
	if m, v := p.answer(message{from: first.to, to: client4, flags: ack, data: 10}); v != Pass {
		t.Errorf("segment of the direct connection delivered as %+v: %v, want Pass", m, v)
	}
	if m, v := p.sendDirect(message{from: client4, to: first.to, flags: ack, data: 10}); v != Pass {
		t.Errorf("segment of the direct connection sent as %+v: %v, want Pass", m, v)
	}
	if m, v := p.send(message{from: client4, to: service4, flags: ack}); v != Translated || m.from != second.from {
		t.Errorf("segment to the VIP sent as %+v: %v, want it from the new port", m, v)
	}
	if b.backends[0].failed+b.backends[1].failed != 0 || b.backends[0].opened != 1 {
		t.Errorf("backend %+v, want one connection and no failures", *b.backends[0])
	}
}

// The client opens a direct connection to the backend from a port that it already
// uses for the VIP. NAT changes the port of the new connection.
func TestDirectConnectionSecond(t *testing.T) {
	p := newPort(t, newRoundRobin("10.10.0.11"))
	_, backend := p.connect(client4, service4)
	m, v := p.sendDirect(message{from: client4, to: backend, flags: syn, seq: 50})
	if v != Translated || m.from.Port() == client4.Port() || m.to != backend {
		t.Fatalf("direct SYN sent as %+v: %v, want another source port", m, v)
	}
	if a, v := p.answer(message{from: backend, to: m.from, flags: synAck, ack: 51}); v != Translated || a.from != backend || a.to != client4 {
		t.Errorf("SYN-ACK delivered as %+v: %v, want it from the backend to the client's port", a, v)
	}
	if d, v := p.sendDirect(message{from: client4, to: backend, flags: ack, data: 10}); v != Translated || d.from != m.from {
		t.Errorf("direct data sent as %+v: %v, want the port of its SYN", d, v)
	}
	if a, v := p.answer(message{from: backend, to: client4, flags: ack, data: 5}); v != Translated || a.from != service4 {
		t.Errorf("data to the VIP's client delivered as %+v: %v, want it from the VIP", a, v)
	}
	if o, v := p.sendDirect(message{from: client4, to: netip.MustParseAddrPort("10.10.0.11:443"), flags: syn}); v != Pass {
		t.Errorf("connection to another port sent as %+v: %v, want Pass", o, v)
	}
}

// UDP flows are kept apart in the same way, although no answer shows the clash.
func TestDirectDatagrams(t *testing.T) {
	p := newPort(t, newRoundRobin("10.10.0.11"))
	backend := netip.MustParseAddrPort("10.10.0.11:80")
	if m, v := p.sendDirect(message{from: client4, to: backend, udp: true}); v != Pass {
		t.Fatalf("direct datagram sent as %+v: %v, want Pass", m, v)
	}
	m, v := p.send(message{from: client4, to: service4, udp: true})
	if v != Translated || m.from == client4 {
		t.Errorf("datagram to the VIP leaves from %s: %v, want another port", m.from, v)
	}
	if a, v := p.answer(message{from: backend, to: client4, udp: true}); v != Pass {
		t.Errorf("answer to the direct datagram delivered as %+v: %v, want Pass", a, v)
	}

	second := netip.AddrPortFrom(client4.Addr(), 50000)
	if m, v := p.send(message{from: second, to: service4, udp: true}); v != Translated || m.from != second {
		t.Errorf("datagram to the VIP leaves from %s: %v, want the client's port", m.from, v)
	}
	own, v := p.sendDirect(message{from: second, to: backend, udp: true})
	if v != Translated || own.from == second || own.to != backend {
		t.Fatalf("direct datagram sent as %+v: %v, want another port", own, v)
	}
	if a, v := p.answer(message{from: backend, to: own.from, udp: true}); v != Translated || a.to != second || a.from != backend {
		t.Errorf("answer to the direct datagram delivered as %+v: %v, want it from the backend", a, v)
	}
	if a, v := p.answer(message{from: backend, to: second, udp: true}); v != Translated || a.from != service4 {
		t.Errorf("answer to the VIP's client delivered as %+v: %v, want it from the VIP", a, v)
	}
}
