package flowlog

import (
	"context"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/firewall"
	"github.com/ovnd/ovnd/internal/flow/flowtrack"
)

var (
	client = netip.MustParseAddrPort("10.0.0.1:40000") // the port's own address
	server = netip.MustParseAddrPort("10.0.0.2:80")
)

const (
	syn, ack = encap.TCPFlagSYN, encap.TCPFlagACK
	fin, rst = encap.TCPFlagFIN | ack, encap.TCPFlagRST | ack
)

// A bench has a meter whose rules deny port 81.
type bench struct {
	*Meter
	t     testing.TB
	young bool // the directory lacks all addresses
}

func newBench(t testing.TB) *bench {
	b := &bench{t: t}
	b.Meter = NewMeter(New(t.TempDir(), 0), b)
	return b
}

func (b *bench) Awaits(netip.Addr) bool { return b.young }

func (b *bench) Edge(f firewall.Flow) (Edge, bool) {
	if b.young {
		return Edge{To: Party{Name: "address"}}, true
	}
	if f.Inbound {
		return Edge{To: Party{Name: "in"}, Port: f.Local.Port()}, true
	}
	return Edge{To: Party{Name: "out"}, Port: f.Remote.Port()}, true
}

func (*bench) Denied(f firewall.Flow) bool { return f.Remote.Port() == 81 }

// segment returns only the headers, as the first piece of a super-packet has them.
func segment(from, to netip.AddrPort, flags uint16, seq, acked uint32, size int) []byte {
	b := encap.NewTCPSegment(from, to, flags, seq, acked, 1000)
	encap.IPv4(b).SetTotalLen(len(b) + size)
	return b
}

func datagram(from, to netip.AddrPort, size int) []byte {
	b := segment(from, to, 0, 0, 0, 0)[:encap.IPv4HeaderLen+encap.UDPHeaderLen]
	b[9] = encap.ProtocolUDP
	encap.IPv4(b).SetTotalLen(len(b) + size)
	encap.UDP(b[encap.IPv4HeaderLen:]).SetLength(encap.UDPHeaderLen + size)
	return b
}

func (b *bench) up(flags uint16, seq, acked uint32, size int) {
	b.Out(segment(client, server, flags, seq, acked, size))
}

func (b *bench) down(flags uint16, seq, acked uint32, size int) {
	b.In(segment(server, client, flags, seq, acked, size))
}

func (b *bench) expect(want string) {
	b.t.Helper()
	r, err := b.log.Query(context.Background(), Filter{})
	var rows []string
	for k, c := range r.Rows {
		rows = append(rows, fmt.Sprint(k.To, " ", k.Port, " ", k.Verdict, " ", c.Connections, " ", c.Bytes)+strings.Repeat("?", int(k.Note)))
	}
	slices.Sort(rows)
	if got := strings.Join(rows, "; "); got != want || err != nil {
		b.t.Errorf("the log has %q, %v; want %q", got, err, want)
	}
}

func (b *bench) open() (n int) {
	for i := range b.tables {
		n += len(b.tables[i].flows)
	}
	return n
}

// A flow without an answer fails if the switch stops most of its datagrams.
func TestStoppedDatagrams(t *testing.T) {
	for stopped, want := range []string{"out 80 ok 1 30", "out 80 ok 1 30", "out 80 no-answer 1 0", "out 80 no-answer 1 0"} {
		b := newBench(t)
		for i := range 3 {
			if d := b.Out(datagram(client, server, 10)); i < stopped {
				d.Stop()
			}
		}
		b.Close()
		b.expect(want)
	}
}

// A one-way sender, such as a client of statsd, may begin during an outage.
func TestStoppedFlowRecovers(t *testing.T) {
	for to, want := range map[netip.AddrPort]string{
		server:                                "out 80 no-answer 1 0; out 80 ok 0 20",
		netip.AddrPortFrom(server.Addr(), 81): "out 81 denied 1 0",
	} {
		b, now := newBench(t), time.Now()
		for second := range patience + 6 {
			if d := b.Out(datagram(client, to, 10)); second < patience+4 {
				d.Stop()
			}
			for i := range b.tables {
				b.tables[i].Collect(now.Add(time.Duration(second)*time.Second), false)
			}
		}
		b.Close()
		b.expect(want)
	}
}

// After the outage, the server's port opens a moment later than the way to it.
func TestStoppedFlowRecoversFromRefusal(t *testing.T) {
	sent, refusal := append(datagram(client, server, 10), make([]byte, 10)...), make([]byte, 256)
	ip, err := encap.ParseIP(sent)
	if err != nil {
		t.Fatal(err)
	}
	refusal = refusal[:encap.PutUnreachable(refusal, ip, encap.PortUnreachable, server.Addr())]
	for outage, want := range map[int]string{4: "out 80 ok 0 20; out 80 refused 1 0", 14: "out 80 no-answer 1 0; out 80 ok 0 20"} {
		b, now := newBench(t), time.Now()
		for second := range outage + 4 {
			switch d := b.Out(sent); {
			case second < outage:
				d.Stop()
			case second < outage+2:
				b.In(refusal)
			}
			for i := range b.tables {
				b.tables[i].Collect(now.Add(time.Duration(second)*time.Second), false)
			}
		}
		b.Close()
		b.expect(want)
	}
}

// Segments that are repeated and reordered, with sequence numbers that wrap, on one pair of ports.
func TestBytesAreThoseOfTheStream(t *testing.T) {
	b, random, total := newBench(t), rand.New(rand.NewPCG(3, 4)), 0
	for range 200 {
		next := [2]uint32{-random.Uint32N(500_000), random.Uint32()}
		send := [2]func(uint16, uint32, uint32, int){b.up, b.down}
		for range 1 + random.IntN(2) {
			b.up(syn, next[0]-1, 0, 0)
		}
		b.down(syn|ack, next[1]-1, next[0], 0)
		var segments []func()
		for range random.IntN(30) {
			side, size := random.IntN(2), 1+random.IntN(60_000)
			seq := next[side]
			for range 1 + random.IntN(2) {
				segments = append(segments, func() { send[side](ack, seq, 0, size) })
			}
			next[side] += uint32(size)
			total += size
		}
		segments = append(segments, func() { b.up(fin, next[0], 0, 0) }, func() { b.down(fin, next[1], 0, 0) })
		for _, i := range random.Perm(len(segments)) {
			segments[i]()
		}
		b.up(ack, next[0]+1, next[1]+1, 0)
		b.down(ack, next[1]+1, next[0]+1, 0)
		b.down(ack, next[1]+1, next[0]+1, 0)
	}
	if b.open() != 0 {
		t.Error("a closed connection stays in the table")
	}
	b.expect(fmt.Sprint("out 80 ok 200 ", total))
}

// A retransmission can cross the last acknowledgment. A peer in TIME-WAIT answers it.
func TestRetransmissionAfterTheEnd(t *testing.T) {
	b := newBench(t)
	b.up(syn, 0, 0, 0)
	b.down(syn|ack, 0, 1, 0)
	b.up(fin, 1, 1, 10)
	for range 2 {
		b.down(fin, 1, 12, 5)
		b.up(ack, 12, 7, 0)
	}
	b.Close()
	b.expect("out 80 ok 1 15")
}

func TestLongConnectionCountsWhileItLasts(t *testing.T) {
	b := newBench(t)
	b.up(syn, 0, 0, 0)
	b.down(syn|ack, 0, 1, 0)
	b.up(ack, 1, 1, 10)
	b.expect("out 80 ok 1 10")
	b.down(ack, 1, 11, 5)
	b.up(ack, 10, 6, 1) // a keepalive
	b.expect("out 80 ok 1 15")
	b.up(rst, 11, 6, 0)
	b.down(ack, 6, 11, 100) // it was on its way
	b.up(rst, 11, 0, 0)
	b.expect("out 80 ok 1 15")
}

func TestOpenerUnknown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBench(t)
		b.Resume(nil)
		b.down(ack, 500, 900, 20)
		b.up(ack, 900, 520, 3)
		b.In(datagram(server, client, 7))
		b.expect("")
		time.Sleep(patience * time.Second)
		b.expect("out 80 ok 0 30?")
		b.Expect(flowtrack.Flow{Protocol: encap.ProtocolTCP, Local: client, Remote: server})
		b.up(ack, 903, 520, 4)
		b.expect("out 80 ok 0 30?; out 80 ok 0 4")
	})
}

// The port is the server at the higher port. Sockets do not show that of UDP, nor after a listener was closed.
func TestHandOver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, file := newBench(t), filepath.Join(t.TempDir(), "openers")
		before := NewMeters(b.log, file)
		b.Meter = before.New("port", b)
		b.down(syn, 0, 0, 0)
		b.up(syn|ack, 0, 1, 0)
		b.In(datagram(server, client, 1))
		if err := before.HandOver(); err != nil {
			t.Fatal(err)
		}
		b = newBench(t)
		b.Meter = NewMeters(b.log, file).New("port", b)
		b.expect("")
		b.Resume([]flowtrack.Flow{{Protocol: encap.ProtocolTCP, Local: client, Remote: server}})
		b.expect("in 40000 ok 0 0")
		b.Out(datagram(client, server, 5))
		b.up(ack, 1, 1, 10)
		b.expect("in 40000 ok 0 15")
	})
}

// A guest's word alone puts no connection into the log.
func TestExpectedFlowNeedsPackets(t *testing.T) {
	b := newBench(t)
	b.Expect(flowtrack.Flow{Protocol: encap.ProtocolTCP, Local: client, Remote: server})
	b.up(ack, 6, 1, 0)
	b.expect("")
	if flows := b.Flows(); len(flows) != 0 {
		t.Errorf("open: %v", flows)
	}
	b.down(ack, 1, 7, 0)
	b.up(ack, 7, 1, 2)
	b.expect("out 80 ok 0 2")
}

// The meter sees denied datagrams too. Soon after a crash one must not pass for an open flow, which rules would adopt.
func TestDeniedDatagramOpensNoFlow(t *testing.T) {
	b := newBench(t)
	b.Resume(nil)
	b.In(datagram(server, client, 1))
	if flows := b.Flows(); len(flows) != 0 {
		t.Errorf("open: %v", flows)
	}
	b.Out(datagram(client, server, 1))
	if flows := b.Flows(); len(flows) != 1 {
		t.Errorf("open after the port has sent: %v", flows)
	}
}

func TestNamesWaitForTheDirectory(t *testing.T) {
	b := newBench(t)
	b.young = true
	b.Resume([]flowtrack.Flow{{Protocol: encap.ProtocolTCP, Local: netip.AddrPortFrom(client.Addr(), 1), Remote: server}})
	b.up(syn, 0, 0, 0)
	b.expect("")
	b.young = false
	b.down(syn|ack, 0, 1, 0)
	b.expect("out 80 ok 1 0")
}

func TestSilentConnectionIsInEachMinute(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, start := newBench(t), time.Now()
		var running sync.WaitGroup
		running.Go(func() { b.log.Run(t.Context()) })
		t.Cleanup(running.Wait)
		b.up(syn, 0, 0, 0)
		b.down(syn|ack, 0, 1, 0)
		time.Sleep(5*time.Minute + 30*time.Second)
		for _, f := range []Filter{{Since: start.Add(90 * time.Second), Until: start.Add(3 * time.Minute)}, {Since: time.Now()}} {
			if r, _ := b.log.Query(t.Context(), f); len(r.Rows) != 1 {
				t.Errorf("%d rows since %v", len(r.Rows), f.Since)
			}
		}
		if r := b.log.After(0, Filter{}); len(r.Rows) != 0 {
			t.Errorf("a follower gets %v", r.Rows)
		}
	})
}

func TestVerdicts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBench(t)
		at := func(port uint16) netip.AddrPort { return netip.AddrPortFrom(server.Addr(), port) }
		for port := uint16(80); port <= 82; port++ {
			b.Out(segment(client, at(port), syn, 7, 0, 0))
		}
		b.In(segment(at(80), client, rst, 0, 8, 0))
		b.In(segment(at(81), client, rst, 0, 8, 0))
		b.In(segment(at(82), client, ack, 99, 99, 0)) // from TIME-WAIT
		b.Out(segment(client, at(82), encap.TCPFlagRST, 99, 0, 0))
		b.expect("out 80 refused 1 0; out 81 denied 1 0")
		for range 3 {
			time.Sleep(8 * time.Second)
			b.Out(segment(client, at(82), syn, 7, 0, 0))
			b.log.After(0, Filter{})
		}
		b.expect("out 80 refused 1 0; out 81 denied 1 0; out 82 no-answer 1 0")
		time.Sleep((flowtrack.TransitoryTimeout + 30) * time.Second)
		b.log.After(0, Filter{})
		if b.open() != 0 {
			t.Error("an unanswered connection stays in the table")
		}
	})
}

// A client repeats its SYN if the reset is late, and Windows does so after each reset.
func TestRefusedConnectionCountsOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBench(t)
		for _, isn := range []uint32{7, 7, 7, 900} {
			b.up(syn, isn, 0, 0)
			b.down(rst, 0, isn+1, 0)
			time.Sleep(time.Second)
		}
		b.expect("out 80 refused 2 0")
		b.up(syn, 900, 0, 0) // the server has started
		b.down(syn|ack, 0, 901, 0)
		b.up(rst, 901, 1, 0)
		b.expect("out 80 ok 1 0; out 80 refused 2 0")

		for port := range uint16(60_000) {
			from := netip.AddrPortFrom(client.Addr(), port)
			b.Out(segment(from, server, syn, 7, 0, 0))
			b.In(segment(server, from, rst, 0, 8, 0))
		}
		if b.open() > maxFlows/16 {
			t.Errorf("%d refused connections take the room of open ones", b.open())
		}
		time.Sleep((patience + 1) * time.Second)
		b.expect("out 80 ok 1 0; out 80 refused 60002 0")
		if b.open() != 0 {
			t.Error("a refused connection stays in the table")
		}
	})
}

func TestUDP(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBench(t)
		at := func(port uint16) netip.AddrPort { return netip.AddrPortFrom(server.Addr(), port) }
		for port := uint16(80); port <= 83; port++ {
			b.Out(datagram(client, at(port), 10))
		}
		answer := datagram(at(80), client, 3000)
		encap.IPv4(answer).SetTotalLen(1400)
		binary.BigEndian.PutUint16(answer[6:], 0x2000) // more fragments
		b.In(answer)
		b.In(firewall.Refusal(datagram(client, at(82), 0)))
		time.Sleep(udpPatience * time.Second)
		b.expect("out 80 ok 1 3010; out 81 denied 1 0; out 82 refused 1 0; out 83 ok 1 10")
	})
}

func TestFloodKeepsTheTableSmall(t *testing.T) {
	b, n := newBench(t), maxFlows+50_000
	for i := range n {
		b.In(segment(netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 1, 0, byte(i >> 16)}), uint16(i)), client, syn, 0, 0, 0))
	}
	if b.open() > maxFlows {
		t.Errorf("%d flows", b.open())
	}
	b.Close()
	r, _ := b.log.Query(t.Context(), Filter{})
	for _, c := range r.Rows {
		n -= int(c.Connections)
	}
	if n != 0 || b.open() != 0 {
		t.Errorf("%d connections are missing, %d are open", n, b.open())
	}
}

func TestPacketsAllocateNothing(t *testing.T) {
	b := newBench(t)
	b.up(syn, 0, 0, 0)
	b.down(syn|ack, 0, 1, 0)
	packet := segment(client, server, ack, 1, 1, 1000)
	if n := testing.AllocsPerRun(100, func() { b.Out(packet) }); n != 0 {
		t.Errorf("%v allocations", n)
	}
}

func FuzzMeter(f *testing.F) {
	f.Add(segment(client, server, syn, 0, 0, 0), segment(server, client, syn|ack, 0, 1, 5))
	f.Add(datagram(client, server, 5), firewall.Refusal(datagram(client, server, 0)))
	log := New(f.TempDir(), 0)
	f.Fuzz(func(t *testing.T, out, in []byte) {
		b := &bench{t: t}
		b.Meter = NewMeter(log, b)
		b.Out(out)
		b.In(in)
		if b.Close(); b.open() != 0 {
			t.Error("flows outlive Close")
		}
	})
}

func BenchmarkKnownFlow(b *testing.B) {
	m := newBench(b)
	m.up(syn, 0, 0, 0)
	m.down(syn|ack, 0, 1, 0)
	packet := segment(client, server, ack, 1, 1, 1000)
	for b.Loop() {
		m.Out(packet)
	}
}
