package firewall

import (
	"encoding/binary"
	"net/netip"
	"testing"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/flowtrack"
)

var (
	server = netip.MustParseAddrPort("10.0.0.1:80")
	own    = netip.MustParseAddrPort("10.0.0.1:40000") // a client port of the same address
	api    = netip.MustParseAddrPort("10.0.0.2:50000")
	web    = netip.MustParseAddrPort("10.0.0.3:50000")
)

const syn, ack, rst, fin = encap.TCPFlagSYN, encap.TCPFlagACK, encap.TCPFlagRST, encap.TCPFlagFIN

type rulesFunc func(Query) Verdict

func (f rulesFunc) Decide(q Query) Verdict { return f(q) }
func (rulesFunc) Connections() []Flow      { return nil }

// accepts returns rules that allow all outbound flows, and inbound ones from some addresses.
func accepts(from ...netip.AddrPort) Rules {
	return rulesFunc(func(q Query) Verdict {
		for _, a := range from {
			if a.Addr() == q.Remote.Addr() {
				return Allow
			}
		}
		if q.Inbound {
			return Deny
		}
		return Allow
	})
}

// newWarmFilter returns a filter without flows from before it.
func newWarmFilter(r Rules) *Filter {
	f := New(r)
	f.Adopt(nil)
	return f
}

func ticks(f *Filter, n int) (probes int) {
	for range n {
		probes += len(f.Tick())
	}
	return probes
}

func segment(from, to netip.AddrPort, flags uint16) []byte {
	return encap.NewTCPSegment(from, to, flags, 100, 200, 0)
}

func packetOf(from, to netip.AddrPort, protocol uint8, payload []byte) []byte {
	b := make([]byte, encap.IPv4HeaderLen+len(payload))
	copy(encap.PutIPv4(b, from.Addr(), to.Addr(), protocol, len(payload)).Payload(), payload)
	return b
}

func datagram(from, to netip.AddrPort) []byte {
	header := binary.BigEndian.AppendUint16(binary.BigEndian.AppendUint16(nil, from.Port()), to.Port())
	return packetOf(from, to, encap.ProtocolUDP, append(header, 0, 8, 0, 0))
}

func icmp(from, to netip.AddrPort, kind byte) []byte {
	return packetOf(from, to, encap.ProtocolICMP, []byte{kind, 0, 0, 0, 0, 7, 0, 1})
}

// fragment returns b as a fragment at an offset.
func fragment(b []byte, offset int) []byte {
	binary.BigEndian.PutUint16(b[6:], 0x2000|uint16(offset/8))
	return b
}

// A step is a packet, whose addresses give its direction, and what has to happen to it.
type step struct {
	packet []byte
	want   Action
}

func play(t *testing.T, f *Filter, steps ...step) {
	t.Helper()
	for i, s := range steps {
		filter := f.In
		if encap.IPv4(s.packet).Src() == server.Addr() {
			filter = f.Out
		}
		if got := filter(s.packet); got != s.want {
			t.Errorf("step %d: action %d, want %d", i, got, s.want)
		}
	}
}

func TestFilter(t *testing.T) {
	for name, steps := range map[string][]step{
		"allowed":              {{segment(api, server, syn), Pass}, {segment(server, api, syn|ack), Pass}, {datagram(api, server), Pass}, {icmp(api, server, flowtrack.ICMPEcho), Pass}},
		"denied":               {{segment(web, server, syn), Reject}, {datagram(web, server), Reject}, {icmp(web, server, flowtrack.ICMPEcho), Reject}, {packetOf(web, server, 132, nil), Reject}},
		"odd flags":            {{segment(web, server, syn|fin), Reject}, {segment(web, server, syn|rst), Reject}, {segment(web, server, 0), Drop}, {segment(web, server, syn|ack), Drop}, {segment(web, server, rst), Drop}},
		"answers":              {{segment(own, web, syn), Pass}, {segment(web, own, syn|ack), Pass}, {datagram(server, web), Pass}, {datagram(web, server), Pass}},
		"no SYN answers":       {{segment(own, web, syn), Pass}, {segment(web, own, syn), Reject}, {segment(web, own, ack), Pass}},
		"ping answers":         {{icmp(web, own, flowtrack.ICMPEchoReply), Drop}, {icmp(own, web, flowtrack.ICMPEcho), Pass}, {icmp(web, own, flowtrack.ICMPEchoReply), Pass}, {icmp(web, own, flowtrack.ICMPEcho), Reject}},
		"ICMP errors":          {{icmp(web, own, flowtrack.ICMPUnreachable), Pass}, {icmp(web, own, 11), Pass}, {icmp(web, own, 5), Reject}},
		"fragments":            {{fragment(datagram(api, server), 1400), Pass}, {fragment(datagram(web, server), 0), Reject}, {fragment(datagram(web, server), 1400), Drop}},
		"answers in fragments": {{datagram(own, web), Pass}, {fragment(datagram(web, own), 1400), Pass}},
		"tiny fragments":       {{fragment(segment(api, server, ack), 8), Drop}, {fragment(packetOf(api, server, encap.ProtocolTCP, make([]byte, 8)), 0), Drop}},
		// It may answer a connection that the table has lost: a reset would end that.
		"a stray segment":               {{segment(web, own, ack), Drop}},
		"a connection from before":      {{segment(web, server, ack), Drop}, {segment(server, web, ack), Pass}, {segment(web, server, ack), Pass}},
		"an own connection from before": {{segment(own, web, ack), Pass}, {segment(web, own, ack), Pass}},
	} {
		t.Run(name, func(t *testing.T) { play(t, newWarmFilter(accepts(api)), steps...) })
	}
}

// A server's answers must not keep a client in that the new rules forbid.
func TestAdoptCorrectsAnswers(t *testing.T) {
	f := New(accepts())
	play(t, f, step{datagram(server, web), Pass}, step{segment(server, web, ack), Pass})
	f.Adopt([]Flow{
		{Protocol: encap.ProtocolTCP, Local: server, Remote: web, OpenerUnknown: true},
		{Protocol: encap.ProtocolTCP, Local: server, Remote: web, Inbound: true},
		{Protocol: encap.ProtocolUDP, Local: server, Remote: web, Inbound: true},
		{Protocol: encap.ProtocolUDP, Local: server, Remote: web},
	})
	f.Review()
	play(t, f, step{datagram(web, server), Reject}, step{segment(web, server, ack), Abort})
}

// No rule cuts a connection with an unknown opener, whatever its ports.
func TestUnknownOpenerIsNotCut(t *testing.T) {
	for _, local := range []netip.AddrPort{server, own} {
		f := newWarmFilter(accepts(api))
		f.Adopt([]Flow{{Protocol: encap.ProtocolTCP, Local: local, Remote: web, OpenerUnknown: true}})
		play(t, f, step{segment(api, local, ack), Pass})
		f.SetRules(accepts())
		f.Review()
		play(t, f, step{segment(web, local, ack), Pass}, step{segment(api, local, ack), Pass}, step{segment(web, local, syn), Reject})
	}
}

// A flow keeps its opener while the rules do not know its source.
func TestSourceUnknownForAWhile(t *testing.T) {
	f := newWarmFilter(accepts(api, web))
	play(t, f, step{segment(api, server, syn), Pass}, step{segment(web, server, syn), Pass})
	f.SetRules(rulesFunc(func(Query) Verdict { return Unknown }))
	f.Review()
	play(t, f, step{segment(web, server, ack), Hold}, step{segment(server, web, ack), Drop})
	f.SetRules(accepts(api))
	play(t, f, step{segment(server, api, ack), Pass}, step{segment(server, web, ack), Abort}, step{segment(web, server, ack), Abort})
}

// A port with limited outbound flows cannot pass its packets off as answers.
func TestLimitedPort(t *testing.T) {
	f := New(rulesFunc(func(q Query) Verdict {
		if q.Inbound || q.Remote == api {
			return Allow
		}
		return Deny
	}))
	f.Adopt(nil)
	play(t, f, step{datagram(server, web), Reject}, step{segment(server, web, ack), Drop}, step{icmp(server, web, flowtrack.ICMPUnreachable), Drop},
		step{fragment(datagram(server, web), 8), Drop}, step{segment(own, api, syn), Pass},
		step{segment(web, server, syn), Pass}, step{segment(server, web, syn|ack), Pass}, step{segment(server, web, syn), Reject})
}

func TestReview(t *testing.T) {
	f := newWarmFilter(accepts(api, web))
	play(t, f, step{segment(api, server, syn), Pass}, step{segment(web, server, syn), Pass}, step{datagram(web, server), Pass}, step{segment(own, web, syn), Pass})
	f.SetRules(accepts(api))
	if probes := len(f.Review()) + len(f.Review()) + ticks(f, 10); probes != maxProbes {
		t.Errorf("%d probes of one connection, want %d", probes, maxProbes)
	}
	play(t, f, step{segment(api, server, ack), Pass}, step{segment(web, own, ack), Pass},
		step{segment(web, server, ack), Abort}, step{segment(server, web, ack), Abort}, step{datagram(server, web), Reject}, step{datagram(web, server), Reject})
	f.SetRules(accepts(api, web))
	f.Review()
	play(t, f, step{datagram(web, server), Pass})
}

// No window has the sequence numbers of two probes: it is at most 2^30 bytes (RFC 7323 §2.3).
func TestProbesLeaveAnyWindow(t *testing.T) {
	f := newWarmFilter(accepts(web))
	play(t, f, step{segment(web, server, syn), Pass})
	f.SetRules(accepts())
	seq := func(probes [][]byte) uint32 { return encap.TCP(encap.IPv4(probes[0]).Payload()).Seq() }
	if first, second := seq(f.Review()), seq(f.Tick()); min(second-first, first-second) <= 1<<30 {
		t.Errorf("the sequence numbers are %d and %d", first, second)
	}
}

// Sockets can mislead: a server may have closed its listener, and a client may use the port of one.
func TestAdoptKeepsKnownDirections(t *testing.T) {
	f := newWarmFilter(accepts(web))
	play(t, f, step{segment(web, server, syn), Pass}, step{datagram(web, server), Pass}, step{segment(server, api, syn), Pass})
	f.SetRules(accepts())
	f.Adopt([]Flow{
		{Protocol: encap.ProtocolTCP, Local: server, Remote: web},
		{Protocol: encap.ProtocolUDP, Local: server, Remote: web},
		{Protocol: encap.ProtocolTCP, Local: server, Remote: api, Inbound: true},
	})
	f.Review()
	play(t, f, step{segment(web, server, ack), Abort}, step{datagram(web, server), Reject}, step{segment(api, server, ack), Pass})
}

// A flow that the old rules allowed must not enter the table after the review.
func TestReviewDuringDecision(t *testing.T) {
	var f *Filter
	f = newWarmFilter(rulesFunc(func(Query) Verdict {
		f.SetRules(accepts())
		f.Review()
		return Allow
	}))
	play(t, f, step{datagram(web, server), Reject})
}

func TestTimeouts(t *testing.T) {
	f := newWarmFilter(accepts(api))
	play(t, f, step{segment(own, web, syn), Pass}, step{segment(web, own, syn|ack), Pass}, step{datagram(own, web), Pass}, step{datagram(web, own), Pass})
	ticks(f, int(flowtrack.AnsweredTimeout)+1)
	play(t, f, step{datagram(web, own), Reject}, step{segment(web, own, fin|ack), Pass}, step{segment(own, web, fin|ack), Pass})
	ticks(f, flowtrack.LastACKTimeout+1)
	if n := len(f.table.flows) + len(f.table.opened) + len(f.table.peers); n != 0 {
		t.Errorf("%d entries remain", n)
	}
}

func TestFullTable(t *testing.T) {
	const limit = 100
	f := newWarmFilter(accepts(api, web))
	f.table.limit = limit
	passed := func(from netip.Addr, n int) (count int) {
		for port := range n {
			if f.In(datagram(netip.AddrPortFrom(from, uint16(1000+port)), server)) == Pass {
				count++
			}
		}
		return count
	}
	if greedy, modest := passed(web.Addr(), 2*limit), passed(api.Addr(), limit/4); greedy != limit || modest != limit/4 || len(f.table.flows) != limit {
		t.Errorf("%d and %d flows passed, and the table has %d; want %d, %d and %d", greedy, modest, len(f.table.flows), limit, limit/4, limit)
	}
	play(t, f, step{datagram(web, server), Full}, step{datagram(netip.MustParseAddrPort("10.0.0.9:1"), server), Reject}, step{segment(own, api, syn), Pass})
}

func TestNoAllocation(t *testing.T) {
	f := newWarmFilter(accepts(api))
	first, in, out, denied := segment(api, server, syn), segment(api, server, ack), segment(server, api, ack), segment(web, server, syn)
	if n := testing.AllocsPerRun(100, func() { f.In(first); f.In(in); f.Out(out); f.In(denied) }); n != 0 {
		t.Errorf("%v allocations", n)
	}
}

// No packet crashes a filter or its answers, and only ICMP errors pass rules that allow nothing.
func FuzzFilter(f *testing.F) {
	for _, b := range [][]byte{segment(web, server, syn), segment(web, server, ack), datagram(web, server), icmp(web, server, flowtrack.ICMPEcho), fragment(datagram(web, server), 8)} {
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		switch newWarmFilter(accepts()).In(b) {
		case Pass:
			if ip := encap.IPv4(b); ip.Protocol() != encap.ProtocolICMP || ip.Payload()[0] == flowtrack.ICMPEcho {
				t.Errorf("% x passes", b)
			}
		case Reject:
			Refusal(b)
		}
	})
}

func BenchmarkKnownFlow(b *testing.B) {
	f, p := newWarmFilter(accepts(api)), segment(api, server, ack)
	for b.Loop() {
		f.In(p)
	}
}

// Rules get the client that a SYN names, also when they are asked again.
func TestClientOfBalancer(t *testing.T) {
	var asked []Query
	f := newWarmFilter(rulesFunc(func(q Query) Verdict { asked = append(asked, q); return Allow }))
	f.In(WithClient(segment(api, netip.MustParseAddrPort("10.0.0.1:80"), syn), web.Addr()))
	f.Review()
	if len(asked) != 2 || asked[0].Client != web.Addr() || asked[1].Client != web.Addr() || asked[0].Open || !asked[1].Open {
		t.Errorf("the queries were %+v", asked)
	}
}
