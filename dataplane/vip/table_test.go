package vip

import (
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/flowtrack"
)

// Each connection takes one turn and is counted once.
func TestRoundRobin(t *testing.T) {
	b := newRoundRobin("10.10.0.11", "10.10.0.12", "10.10.0.13")
	p := newPort(t, b)
	for i := range 9 {
		client := netip.AddrPortFrom(client4.Addr(), uint16(40000+i))
		from, to := p.connect(client, service4)
		if want := b.backends[i%3].addr; from != client || to != netip.AddrPortFrom(want, 80) {
			t.Errorf("connection %d goes from %s to %s, want the next backend and the client's own port", i, from, to)
		}
		m, v := p.send(message{from: client, to: service4, flags: ack, data: 100, partial: true})
		if v != Translated || m.to != to {
			t.Errorf("data goes to %s: %v, want the connection's backend", m.to, v)
		}
	}
	for _, x := range b.backends {
		if x.opened != 3 || x.failed != 0 {
			t.Errorf("backend %+v, want 3 connections and no failures", *x)
		}
	}
	if m, v := p.send(message{from: netip.AddrPortFrom(client4.Addr(), 1), to: service4, flags: ack}); v != Pass || m.to != service4 {
		t.Errorf("segment without a connection: %v to %s, want it unchanged", v, m.to)
	}
}

// Packets that belong to no flow are delivered unchanged.
func TestUnrelatedPackets(t *testing.T) {
	p := newPort(t, newRoundRobin("10.10.0.11"))
	_, to := p.connect(client4, service4)
	for _, m := range []message{
		{from: netip.AddrPortFrom(to.Addr(), 81), to: client4, flags: ack},
		{from: to, to: netip.AddrPortFrom(client4.Addr(), 40001), flags: ack},
		{from: netip.MustParseAddrPort("10.10.0.12:80"), to: client4, flags: ack},
		{from: to, to: client4, udp: true},
	} {
		if got, v := p.answer(m); v != Pass || got.from != m.from {
			t.Errorf("%+v: verdict %v, want Pass and the same source", m, v)
		}
	}
}

// If a backend answers a SYN with a reset, the SYN goes to the next one. After the
// last backend the client gets a reset.
func TestRefused(t *testing.T) {
	b := newRoundRobin("10.10.0.11", "10.10.0.12")
	p := newPort(t, b)
	first, _ := p.send(message{from: client4, to: service4, flags: syn, seq: 7})
	if _, v := p.answer(message{from: first.to, to: first.from, flags: rst | ack, ack: 8}); v != Consumed {
		t.Fatalf("first reset: verdict %v, want Consumed", v)
	}
	frame, toClient := p.job()
	second := parse(t, frame)
	if toClient || second.to.Addr() != b.backends[1].addr || second.flags != syn || second.seq != 7 || second.from != client4 {
		t.Fatalf("after the first reset %+v is sent, want the client's SYN to the second backend", second)
	}
	if m, v := p.answer(message{from: first.to, to: first.from, flags: synAck, ack: 8}); v != Pass {
		t.Errorf("late SYN-ACK of the first backend delivered as %+v: %v, want Pass", m, v)
	}
	if _, v := p.answer(message{from: second.to, to: second.from, flags: rst | ack, ack: 8}); v != Consumed {
		t.Fatalf("second reset: verdict %v, want Consumed", v)
	}
	frame, toClient = p.job()
	if m := parse(t, frame); !toClient || m.from != service4 || m.to != client4 || m.flags != rst|ack || m.ack != 8 {
		t.Errorf("client gets %+v, want a reset from the service", m)
	}
	if b.gaveUp != 1 || b.backends[0].failed != 1 || b.backends[1].failed != 1 || b.backends[0].silent != 0 || p.Live() {
		t.Errorf("balancer %+v, backends %+v and %+v, want one failure each and no flow", *b, *b.backends[0], *b.backends[1])
	}
	p.idle()
}

// A SYN-ACK that arrives while its flow moves to the next backend does not count as the answer of that one.
func TestAnswerWhileFlowMoves(t *testing.T) {
	b := newRoundRobin("10.10.0.11", "10.10.0.12")
	p := newPort(t, b)
	first, _ := p.send(message{from: client4, to: service4, flags: syn, seq: 7})
	p.answer(message{from: first.to, to: first.from, flags: rst | ack, ack: 8})
	b.backends[0].onFailed = func() {
		if _, v := p.answer(message{from: first.to, to: first.from, flags: synAck, ack: 8}); v != Pass {
			t.Errorf("late SYN-ACK: verdict %v, want Pass", v)
		}
	}
	frame, _ := p.job()
	second := parse(t, frame)
	p.answer(message{from: second.to, to: second.from, flags: synAck, ack: 8})
	p.Close()
	for i, want := range []int{0, 1} {
		if got := b.backends[i]; got.opened != want || got.closed != want {
			t.Errorf("%s: %d connections opened and %d closed, want %d", got.addr, got.opened, got.closed, want)
		}
	}
}

// ICMP errors have the same effect as resets.
func TestUnreachable(t *testing.T) {
	for _, v6 := range []bool{false, true} {
		client, service, router := client4, service4, netip.MustParseAddr("10.10.0.1")
		b := newRoundRobin("10.10.0.11", "10.10.0.12")
		if v6 {
			client, service, router = client6, service6, netip.MustParseAddr("fd00::1")
			b = newRoundRobin("fd00::11", "fd00::12")
		}
		p := newPort(t, b)
		sent := message{from: client, to: service, flags: syn, seq: 7}.frame()
		ip, _ := encap.ParseIP(sent[pkt.MetaLen:])
		p.Out(sent, ip, b, false)
		e := make([]byte, pkt.MetaLen+encap.MaxPacketTooBigLen)
		n := encap.PutUnreachable(e[pkt.MetaLen:], ip, encap.HostUnreachable, router)
		if v := p.In(e[:pkt.MetaLen+n]); v != Consumed {
			t.Fatalf("v6=%v: ICMP error: verdict %v, want Consumed", v6, v)
		}
		frame, _ := p.job()
		if m := parse(t, frame); m.to.Addr() != b.backends[1].addr {
			t.Errorf("v6=%v: SYN goes to %s, want the second backend", v6, m.to)
		}
	}
}

// A repeated SYN goes to the next backend, unless the previous one got its SYN a
// moment ago. The last backend gets all, for lastWait.
func TestRepeatedSYN(t *testing.T) {
	b := newRoundRobin("10.10.0.11", "10.10.0.12")
	p := newPort(t, b)
	ask := func(wait bool) (message, Verdict) {
		if wait {
			k := outKeyOf(encap.ProtocolTCP, client4, service4)
			f := p.find(&k)
			f.asked = f.asked.Add(-time.Second)
		}
		return p.send(message{from: client4, to: service4, flags: syn, seq: 7})
	}
	for i, want := range []string{"10.10.0.11", "10.10.0.11", "10.10.0.12", "10.10.0.12"} {
		if m, v := ask(i >= 2); v != Translated || m.to.Addr().String() != want {
			t.Errorf("SYN %d goes to %s: %v", i, m.to, v)
		}
	}
	for second := 2; second < 12; second++ { // as Linux repeats them since 6.5
		if _, v := ask(true); v != Translated {
			t.Fatalf("SYN after %d s: verdict %v, want Translated", second, v)
		}
	}
	if _, v := ask(true); v != Consumed {
		t.Fatalf("SYN after 12 s: verdict %v, want Consumed", v)
	}
	frame, toClient := p.job()
	if m := parse(t, frame); !toClient || m.flags != rst|ack || m.ack != 8 {
		t.Errorf("client gets %+v, want a reset", m)
	}
	if b.gaveUp != 1 || b.backends[0].silent != 1 || b.backends[1].silent != 1 {
		t.Errorf("backends %+v and %+v, want both counted as unresponsive", *b.backends[0], *b.backends[1])
	}
}

// While the switch still queues packets to a backend, the backend does not count as
// unresponsive, up to a time limit.
func TestQueuedBySwitch(t *testing.T) {
	b := newRoundRobin("10.10.0.11", "10.10.0.12")
	p := newPort(t, b)
	p.all.Hold(func(owner any, backend netip.Addr) bool { return owner == "port" && backend == b.backends[0].addr })
	p.send(message{from: client4, to: service4, flags: syn, seq: 7})
	k := outKeyOf(encap.ProtocolTCP, client4, service4)
	for i, want := range []string{"10.10.0.11", "10.10.0.12"} {
		f := p.find(&k)
		f.asked = f.asked.Add(-time.Second - time.Duration(i)*time.Second)
		if m, _ := p.send(message{from: client4, to: service4, flags: syn, seq: 7}); m.to.Addr().String() != want {
			t.Errorf("SYN %d goes to %s", i+2, m.to)
		}
	}
}

// After a SYN-ACK, a repeated SYN and a reset do not change the backend.
func TestBackendStaysAfterSYNACK(t *testing.T) {
	p := newPort(t, newRoundRobin("10.10.0.11", "10.10.0.12"))
	first, _ := p.send(message{from: client4, to: service4, flags: syn, seq: 7})
	p.answer(message{from: first.to, to: first.from, flags: synAck, ack: 8})
	k := outKeyOf(encap.ProtocolTCP, client4, service4)
	f := p.find(&k)
	f.asked = f.asked.Add(-time.Minute)
	if m, v := p.send(message{from: client4, to: service4, flags: syn, seq: 7}); v != Translated || m.to != first.to || p.b.next != 1 {
		t.Errorf("SYN goes to %s: %v, want the same backend; next turn is number %d", m.to, v, p.b.next)
	}
	if m, v := p.answer(message{from: first.to, to: first.from, flags: rst | ack, ack: 8}); v != Translated || m.from != service4 {
		t.Errorf("reset delivered as %+v: %v, want it from the service", m, v)
	}
	p.idle()
}

// If the next backend is the client itself, the turn is left for the proxy.
func TestHairpin(t *testing.T) {
	b := newRoundRobin(client4.Addr().String(), "10.10.0.12")
	p := newPort(t, b)
	if m, v := p.send(message{from: client4, to: service4, flags: syn}); v != Pass || m.to != service4 || b.next != 0 {
		t.Errorf("verdict %v to %s, want Pass to the VIP; next turn is number %d, want 0", v, m.to, b.next)
	}
	b.next = 1
	if m, v := p.send(message{from: client4, to: service4, flags: syn, seq: 7}); v != Translated {
		t.Errorf("verdict %v to %s, want Translated", v, m.to)
	}
	p.answer(message{from: netip.AddrPortFrom(b.backends[1].addr, 80), to: client4, flags: rst | ack, ack: 8})
	frame, toClient := p.job()
	if m := parse(t, frame); toClient || m.to != service4 || m.flags != syn {
		t.Errorf("balancer gets %+v, want the client's SYN", m)
	}
	if p.Live() {
		t.Error("the flow still exists, want it handed to the balancer")
	}
}

// When the table is full, new flows go to the balancer. Existing flows stay.
func TestFull(t *testing.T) {
	b := newRoundRobin("10.10.0.11")
	p := newPort(t, b)
	p.all.limit = 6 // 4 for this port, 3 for UDP
	var to netip.AddrPort
	for i := range 5 {
		client := netip.AddrPortFrom(client4.Addr(), uint16(40000+i))
		if i < 4 {
			_, to = p.connect(client, service4)
			continue
		}
		next := b.next
		if m, v := p.send(message{from: client, to: service4, flags: syn}); v != Pass || m.to != service4 || b.next != next {
			t.Errorf("flow beyond the limit: %v to %s, want Pass to the VIP", v, m.to)
		}
	}
	for i := range 4 {
		client := netip.AddrPortFrom(client4.Addr(), uint16(40000+i))
		if m, v := p.send(message{from: client, to: service4, flags: ack, data: 1}); v != Translated || m.to != to {
			t.Errorf("connection %d: verdict %v, want Translated to its backend", i, v)
		}
	}
	if st := p.all.Stats(); st.Full != 1 || st.Flows != 4 || st.Begun != 4 {
		t.Errorf("Stats: %+v, want 4 flows and 1 refused for lack of room", st)
	}
	if m, v := p.sendDirect(message{from: client4, to: to, flags: syn}); v != Full {
		t.Errorf("connection that clashes with a flow: %+v: %v, want Full", m, v)
	}
}

// Flows end after a time that depends on their state. The minimums are those of RFC
// 4787 REQ-5 and RFC 5382 REQ-5.
func TestTimeouts(t *testing.T) {
	b := newRoundRobin("10.10.0.11")
	p := newPort(t, b)
	now := uint32(10)
	p.all.Look(now, p)
	lives := func(what string, n uint32) {
		t.Helper()
		if p.all.Look(now+n, p); !p.Live() {
			t.Errorf("%s: flow ended within %d s", what, n)
		}
		if p.all.Look(now+n+1, p); p.Live() {
			t.Errorf("%s: flow still exists after %d s", what, n+1)
		}
		now += n + 1
	}
	to := netip.MustParseAddrPort("10.10.0.11:80")
	out := func(flags uint16) { p.send(message{from: client4, to: service4, flags: flags, seq: 7, ack: 50}) }
	in := func(flags uint16, seq uint32) {
		p.answer(message{from: to, to: client4, flags: flags, seq: seq, ack: 8})
	}
	connect := func() {
		out(syn)
		in(synAck, 49)
		out(ack)
	}
	out(syn)
	lives("unanswered SYN", 240)
	connect()
	lives("open connection", 5*24*3600)
	connect()
	out(fin | ack)
	lives("connection closed by the client", 2*3600+4*60)
	connect()
	in(fin|ack, 50)
	out(fin | ack)
	lives("connection closed by both, last acknowledgment missing", 240)
	connect()
	in(rst, 50)
	lives("connection with a valid reset", 2)
	connect()
	in(rst, 60)
	lives("connection with a reset that the client may ignore", 240)
	connect()
	in(rst, 49)
	lives("connection with a reset that the client must ignore", 5*24*3600)
	connect()
	in(rst, 60)
	out(ack) // the answer to such a reset (RFC 5961 §3.2)
	lives("connection used after a reset", 5*24*3600)

	datagram := message{from: client4, to: service4, udp: true}
	p.send(datagram)
	lives("unanswered datagrams to a port below 1024", 30)
	datagram.to = netip.AddrPortFrom(service4.Addr(), 5000)
	p.send(datagram)
	lives("unanswered datagrams", 120)
	p.send(datagram)
	p.answer(message{from: netip.AddrPortFrom(to.Addr(), 5000), to: client4, udp: true})
	lives("answered datagrams", 180)
}

// The client's second SYN shows that a backend is unresponsive. After that, the
// table itself sends the SYN to the next backends, with a short timeout for each.
func TestSilentBackends(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newRoundRobin("10.10.0.11", "10.10.0.12", "10.10.0.13", "10.10.0.14")
		p := newPort(t, b)
		client := message{from: client4, to: service4, flags: syn, seq: 7}
		p.send(client)
		time.Sleep(time.Second) // when Linux repeats its SYN
		start := time.Now()
		if m, _ := p.send(client); m.to.Addr() != b.backends[1].addr {
			t.Fatalf("second SYN goes to %s, want the second backend", m.to)
		}
		var last message
		for _, want := range b.backends[2:] {
			frame, toClient := (<-p.all.Jobs()).Run()
			if last = parse(t, frame); toClient || last.to.Addr() != want.addr || last.flags != syn || last.seq != 7 {
				t.Errorf("%+v is sent, want a SYN to %s", last, want.addr)
			}
		}
		if took := time.Since(start); took > 500*time.Millisecond {
			t.Errorf("the fourth backend got its SYN %v after the client's second one, want at most 500 ms", took)
		}
		if _, v := p.answer(message{from: last.to, to: last.from, flags: synAck, ack: 8}); v != Translated {
			t.Errorf("SYN-ACK of the fourth backend: verdict %v, want Translated", v)
		}
		time.Sleep(time.Second)
		p.idle()
		for i, x := range b.backends {
			if silent := min(3-i, 1); x.silent != silent || x.opened != 1-silent {
				t.Errorf("backend %+v, want the first three unresponsive and the last one connected", *x)
			}
		}
	})
}

// A client that reuses its port gets a new connection.
func TestPortReused(t *testing.T) {
	b := newRoundRobin("10.10.0.11", "10.10.0.12")
	p := newPort(t, b)
	for range 5 {
		p.connect(client4, service4)
	}
	if p.live.Load() != 1 || b.backends[0].opened != 3 {
		t.Errorf("%d flows, want 1, and 3 of the 5 connections to the first backend", p.live.Load())
	}
}

// When an endpoint is removed, its connections are reset after some time. Datagrams
// go to another backend at once.
func TestEndpointRemoved(t *testing.T) {
	b := newRoundRobin("10.10.0.11")
	p := newPort(t, b)
	p.connect(client4, service4)
	p.send(message{from: client4, to: service4, flags: ack, ack: 77})
	p.send(message{from: client4, to: service4, udp: true})
	b.backends[0].gone, p.removed[b.backends[0].addr] = true, true
	p.all.Look(5, p)
	if st := p.all.Stats(); st.UDP != 0 || st.Flows != 1 || len(p.resets) != 0 {
		t.Errorf("Stats: %+v, want the connection only, and no reset yet", st)
	}
	p.removed[b.backends[0].addr] = false
	p.all.Look(9, p) // the endpoint exists again
	p.removed[b.backends[0].addr] = true
	p.all.Look(10, p)
	p.all.Look(14, p)
	if len(p.resets) != 0 {
		t.Error("reset before the endpoint was missing for 5 s")
	}
	p.all.Look(15, p)
	if len(p.resets) != 1 {
		t.Fatalf("%d resets, want 1", len(p.resets))
	}
	if m := parse(t, p.resets[0]); m.from != service4 || m.to != client4 || m.flags != rst || m.seq != 77 || p.Live() {
		t.Errorf("client gets %+v, want a reset from the service, and no flow left", m)
	}
}

// A backend that answers each port as if it had a connection from it is not tried for ever.
func TestCollisionsEnd(t *testing.T) {
	b := newRoundRobin("10.10.0.11", "10.10.0.12")
	p := newPort(t, b)
	sent, _ := p.send(message{from: client4, to: service4, flags: syn, seq: 7})
	for i := range maxRemaps + 1 {
		if sent.to.Addr() != b.backends[0].addr {
			t.Fatalf("after %d collisions the SYN goes to %s, want the first backend", i, sent.to)
		}
		p.answer(message{from: sent.to, to: sent.from, flags: ack, ack: 1000})
		frame, _ := p.job()
		sent = parse(t, frame)
	}
	if sent.to.Addr() != b.backends[1].addr {
		t.Errorf("after %d collisions the SYN goes to %s, want the second backend", maxRemaps+1, sent.to)
	}
}

func TestEachPacketRestartsTimeout(t *testing.T) {
	p, now := newPort(t, newRoundRobin("10.10.0.11")), uint32(100_000)
	wait := func(seconds uint32, want int) {
		t.Helper()
		now += seconds
		if p.all.Look(now, p); p.all.Stats().Flows != want {
			t.Fatalf("%d flows, want %d", p.all.Stats().Flows, want)
		}
	}
	wait(0, 0)
	var toVIP, direct message // the second gets another port
	for range 2 {
		toVIP, _ = p.send(message{from: client4, to: service4, udp: true})
		direct, _ = p.sendDirect(toVIP)
		wait(flowtrack.BriefTimeout, 2)
	}
	p.answer(answerTo(toVIP))
	p.answer(answerTo(direct))
	wait(flowtrack.AnsweredTimeout, 2)
	if wait(1, 0); p.index.Load() != nil {
		t.Error("an empty table keeps its index")
	}
}

func TestExtensionHeadersGetNoNAT(t *testing.T) {
	p := newPort(t, newRoundRobin("fd00::11"))
	with := func(m message, headers ...byte) []byte {
		frame := slices.Insert(m.frame(), pkt.MetaLen+encap.IPv6HeaderLen, headers...)
		ip := encap.IPv6(frame[pkt.MetaLen:])
		ip[6] = 60 // destination options
		ip.SetPayloadLen(len(ip) - encap.IPv6HeaderLen)
		return frame
	}
	frame := with(message{from: client6, to: service6, flags: syn}, encap.ProtocolTCP, 0, 0, 0, 0, 0, 0, 0)
	if ip, _ := encap.ParseIP(frame[pkt.MetaLen:]); p.Out(frame, ip, p.b, false) != Pass {
		t.Error("a SYN was translated")
	}
	p.send(message{from: client6, to: service6, udp: true})
	for _, offset := range []byte{8, 1} { // the last fragment, then the first
		if v := p.In(with(message{from: service6, to: client6, udp: true}, 44, 0, 0, 0, 0, 0, 0, 0, encap.ProtocolUDP, 0, 0, offset, 0, 0, 0, 7)); v != Pass {
			t.Errorf("a fragment has the verdict %v", v)
		}
	}
}
