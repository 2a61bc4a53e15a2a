package clientnat

import (
	"bytes"
	"encoding/binary"
	"errors"
	"math/rand/v2"
	"net/netip"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/flowfile"
	"github.com/ovnd/ovnd/internal/flow/flowtrack"
	"github.com/ovnd/ovnd/internal/tcp/clientaddr"
)

var (
	at                      = netip.MustParseAddrPort
	balancer, otherBalancer = at("10.0.0.2:40000"), at("10.0.0.3:40000")
	task, task6             = at("10.0.0.7:80"), at("[fd00::7]:80")
	client, client6         = at("198.51.100.9:5555"), at("[2001:db8::9]:5555")
	serverOf                = map[netip.AddrPort]netip.AddrPort{client: task, client6: task6}
)

const syn, ack, fin, rst = encap.TCPFlagSYN, encap.TCPFlagACK, encap.TCPFlagFIN | encap.TCPFlagACK, encap.TCPFlagRST

func anybody(netip.AddrPort) bool { return true }
func nobody(netip.Addr) bool      { return false }

type fixture struct {
	*Table
	t testing.TB
}

func newFixture(tb testing.TB, file *flowfile.File) fixture {
	table := New(task.Addr(), func(_ uint8, client netip.Addr, server netip.AddrPort) (_, _ netip.Addr) {
		if client.Is6() {
			return client, task6.Addr()
		}
		return client, server.Addr()
	}, file)
	tb.Cleanup(func() {
		table.Close()
		if left := len(table.flows[flowtrack.In]) + len(table.flows[flowtrack.Out]) + table.udp.Len(); left > 0 {
			tb.Errorf("%d entries are left after Close", left)
		}
	})
	return fixture{table, tb}
}

func segment(from, to netip.AddrPort, flags uint16) []byte {
	return encap.NewTCPSegment(from, to, flags, 0, 0, 0)
}

func datagram(from, to netip.AddrPort) []byte {
	const size = encap.UDPHeaderLen + 100
	ip := encap.IP{Packet: make([]byte, 200), Protocol: encap.ProtocolUDP}
	if from.Addr().Is4() {
		ip.Packet = encap.PutIPv4(ip.Packet, from.Addr(), to.Addr(), ip.Protocol, size)
	} else {
		ip.Packet = encap.PutIPv6(ip.Packet, from.Addr(), to.Addr(), ip.Protocol, hopLimit, size)
	}
	udp := encap.UDP(ip.Packet[len(ip.Packet)-size:])
	binary.BigEndian.PutUint32(udp, uint32(from.Port())<<16|uint32(to.Port()))
	udp.SetLength(size)
	udp.SetChecksum(encap.Checksum(udp, ip.PseudoSum(size)))
	return ip.Packet
}

func named(packet []byte, client netip.AddrPort) []byte {
	return clientaddr.AppendOption(nil, packet, clientaddr.NewOption(client))
}

func framed(packet []byte) []byte { return slices.Concat(make([]byte, pkt.MetaLen), packet) }

// in and out return the translated packet, or nil.
func (x fixture) in(packet []byte) []byte {
	x.t.Helper()
	frame, err := x.In(framed(packet), anybody, nobody)
	if err != nil {
		x.t.Fatal(err)
	}
	return frame[min(pkt.MetaLen, len(frame)):]
}

func (x fixture) out(packet []byte) []byte {
	if f := x.Answered(framed(packet)); f != nil {
		return f.Out(framed(packet))[pkt.MetaLen:]
	}
	return nil
}

// ends checks a packet's checksums, and returns its source and destination.
func (x fixture) ends(packet []byte) (from, to netip.AddrPort) {
	x.t.Helper()
	ip, err := encap.ParseIP(packet)
	if err != nil || !ip.TransportChecksumOK() || !ip.Is6() && !encap.IPv4(packet).ChecksumOK() || clientaddr.HasOption(packet) {
		x.t.Fatalf("bad packet %x: %v", packet, err)
	}
	src, dst, _ := ip.Ports()
	return netip.AddrPortFrom(ip.Src(), src), netip.AddrPortFrom(ip.Dst(), dst)
}

func (x fixture) want(packet []byte, from, to netip.AddrPort) {
	x.t.Helper()
	if src, dst := x.ends(packet); src != from || dst != to {
		x.t.Errorf("the packet is from %s to %s, want from %s to %s", src, dst, from, to)
	}
}

func TestBothDirections(t *testing.T) {
	x := newFixture(t, nil)
	for client, server := range serverOf { // the second takes over the balancer's port
		x.want(x.in(named(segment(balancer, task, syn), client)), client, server)
		x.want(x.out(segment(server, client, syn|ack)), task, balancer)
		x.want(x.in(segment(balancer, task, ack)), client, server)
		x.want(x.in(named(datagram(balancer, task), client)), client, server)
		x.want(x.out(datagram(server, client)), task, balancer)
	}
	x.in(named(encap.NewTCPSegment(balancer, task, syn, 7, 0, 0), client))
	x.want(x.in(encap.NewTCPSegment(balancer, task, syn, 7, 0, 0)), client, task)
	if x.in(segment(balancer, task, syn)) != nil || x.in(datagram(balancer, task)) != nil || len(x.flows[flowtrack.Out]) > 0 {
		t.Error("a flow without a name has inherited the client of its port")
	}
}

func TestConnectionOfUnknownClient(t *testing.T) {
	standIn := netip.AddrPortFrom(clientaddr.StandIn(unknownClient.Addr()), balancer.Port())
	x := newFixture(t, nil)
	x.show = func(_ uint8, client netip.Addr, server netip.AddrPort) (_, _ netip.Addr) {
		return clientaddr.StandIn(client), server.Addr()
	}
	for _, isn := range []uint32{7, 7, 9000} { // a repeated SYN, and the next connection from that port
		frame, err := x.In(framed(encap.NewTCPSegment(balancer, task, syn, isn, 0, 0)), anybody, func(netip.Addr) bool { return true })
		if err != nil {
			t.Fatal(err)
		}
		x.want(frame[pkt.MetaLen:], standIn, task)
		x.want(x.out(segment(task, standIn, syn|ack)), task, balancer)
		x.want(x.in(segment(balancer, task, ack)), standIn, task)
	}
}

func TestForgedNames(t *testing.T) {
	x := newFixture(t, nil)
	damaged := named(datagram(balancer, task), client)
	damaged[encap.IPv4HeaderLen+5]++
	for name, packet := range map[string][]byte{
		"from a stranger":   named(datagram(otherBalancer, task), client),
		"after the SYN":     named(segment(balancer, task, ack), client),
		"damaged":           damaged,
		"of another length": clientaddr.AppendOption(nil, datagram(balancer, task), []byte{30, 4, 0, 80}),
	} {
		if _, err := x.In(framed(packet), func(a netip.AddrPort) bool { return a == balancer }, nobody); !errors.Is(err, ErrForged) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestOnePortViaTwoNodes(t *testing.T) {
	x := newFixture(t, nil)
	x.in(named(datagram(otherBalancer, task), client))
	x.out(datagram(task, client))
	x.want(x.in(named(datagram(balancer, task), client)), client, task)
	second, _ := x.ends(x.in(named(datagram(otherBalancer, task), client)))
	if second.Addr() != client.Addr() {
		t.Errorf("the second flow is from %s", second)
	}
	x.want(x.out(datagram(task, second)), task, otherBalancer)
	x.want(x.out(datagram(task, client)), task, balancer)
}

func TestEndOfConnection(t *testing.T) {
	x := newFixture(t, nil)
	survives := func() bool {
		for port := range uint16(maxClosed) {
			from := netip.AddrPortFrom(otherBalancer.Addr(), port)
			x.in(named(segment(from, task, syn), netip.AddrPortFrom(client6.Addr(), port)))
			x.in(segment(from, task, rst))
		}
		return x.in(segment(balancer, task, ack)) != nil
	}
	x.in(named(segment(balancer, task, syn), client))
	x.in(encap.NewTCPSegment(balancer, task, fin, 100, 0, 0))
	x.out(encap.NewTCPSegment(task, client, fin, 200, 101, 0))
	if !survives() {
		t.Fatal("the connection is gone before its last acknowledgment")
	}
	x.in(encap.NewTCPSegment(balancer, task, ack, 101, 201, 0))
	x.want(x.out(segment(task, client, fin)), task, balancer)
	if survives() || len(x.flows[flowtrack.Out]) != maxClosed {
		t.Errorf("closed connections stay: there are %d", len(x.flows[flowtrack.Out]))
	}
}

func TestLimitAndSweep(t *testing.T) {
	x := newFixture(t, nil)
	open := func(i int) error {
		from := netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 1, 0, byte(i >> 16)}), uint16(i))
		_, err := x.In(framed(named(segment(from, task, syn), from)), anybody, nobody)
		return err
	}
	x.in(named(segment(balancer, task, syn), client))
	for i := range maxFlows {
		if err := open(i); errors.Is(err, ErrFull) != (i == maxFlows-1) {
			t.Fatalf("connection %d: %v", i, err)
		}
	}
	for range maxIdleSweeps + 1 {
		x.lastSweep = time.Time{}
		_ = open(maxFlows) // it starts the sweep
		x.want(x.in(segment(balancer, task, ack)), client, task)
	}
	if n := len(x.flows[flowtrack.Out]); n != 2 {
		t.Errorf("%d flows are left, want the active one and the new one", n)
	}
}

func TestErrors(t *testing.T) {
	quoteOf := func(packet []byte) (message []byte, k flowtrack.Key) {
		var p flowtrack.Parsed
		p.Parse(packet)
		q, _ := p.Quoted()
		k.SetPacket(&q, flowtrack.Out)
		return p.Payload(), k
	}
	for client, server := range serverOf {
		x, buf := newFixture(t, nil), make([]byte, 1500)
		asked, _ := encap.ParseIP(x.in(named(datagram(balancer, task), client)))
		answer, _ := encap.ParseIP(x.out(datagram(server, client)))
		message, key := quoteOf(x.in(buf[:encap.PutFragNeeded(buf, answer, 1300, netip.MustParseAddr("10.0.0.1"))]))
		if mtu := int(binary.BigEndian.Uint16(message[6:])); mtu != 1280+asked.Transport || key.Local() != server || key.Remote() != client {
			t.Errorf("the task learns the MTU %d from %s to %s", mtu, key.Local(), key.Remote())
		}
		message, key = quoteOf(x.out(buf[:encap.PutUnreachable(buf, asked, encap.PortUnreachable, server.Addr())]))
		if !bytes.HasPrefix(message, []byte{3, 3}) || key.Local() != balancer || key.Remote() != task || x.udp.Len() > 0 {
			t.Errorf("the balancer gets %x from %s to %s, and %d flows are left", message[:2], key.Local(), key.Remote(), x.udp.Len())
		}
	}
}

func TestFlowsOutliveTheProcess(t *testing.T) {
	path := filepath.Join(t.TempDir(), "flows")
	start := func() fixture {
		file, err := flowfile.Open(path, func(err error) { t.Error(err) })
		if err != nil {
			t.Fatal(err)
		}
		return newFixture(t, file)
	}
	x := start()
	x.in(named(segment(balancer, task, syn), client6))
	x.in(named(datagram(balancer, task), client))
	x = start()
	x.want(x.out(segment(task6, client6, ack)), task, balancer)
	x.want(x.out(datagram(task, client)), task, balancer)
	x.want(x.in(named(datagram(balancer, task), client)), client, task)
}

// TestDamagedPackets: whatever a task sends, it leaves only for the balancer of a flow.
func TestDamagedPackets(t *testing.T) {
	x, random := newFixture(t, nil), rand.New(rand.NewPCG(1, 2))
	var packets [][]byte
	for _, client := range []netip.AddrPort{client, client6} {
		server := serverOf[client]
		for _, p := range [][]byte{segment(server, client, ack), datagram(server, client), datagram(client, server), datagram(task, balancer), named(datagram(balancer, task), client)} {
			ip, _ := encap.ParseIP(p)
			buf := make([]byte, 500)
			packets = append(packets, p, buf[:encap.PutUnreachable(buf, ip, encap.PortUnreachable, ip.Dst())])
		}
	}
	for i := range 100_000 {
		client := []netip.AddrPort{client, client6}[i%2]
		x.in(named(segment(balancer, task, syn), client))
		x.in(named(datagram(balancer, task), client))
		frame := framed(packets[random.IntN(len(packets))])
		for range random.IntN(4) {
			frame[random.IntN(min(len(frame), 110))] = []byte{0, 0xff, 44, 0x20, byte(random.Uint32())}[random.IntN(5)]
		}
		frame = slices.Clip(frame[:min(len(frame), pkt.MetaLen+random.IntN(400))])
		if f := x.Answered(frame); f == nil {
			_, _ = x.In(frame, anybody, func(a netip.Addr) bool { return a == balancer.Addr() })
		} else if ip, err := encap.ParseIP(f.Out(frame)[pkt.MetaLen:]); err == nil && (ip.Src() != task.Addr() || ip.Dst() != balancer.Addr()) {
			t.Fatalf("packet %d leaves from %s to %s", i, ip.Src(), ip.Dst())
		}
	}
}

// fragmentsOf splits a datagram in two, with the identification 7.
func fragmentsOf(packet []byte) (list [][]byte) {
	const first = 64
	ip, _ := encap.ParseIP(packet)
	if !ip.Is6() {
		encap.IPv4(packet).SetID(7)
		for f := range encap.IPv4(packet).Fragments(make([]byte, 200), ip.Transport+first) {
			list = append(list, slices.Clone(f))
		}
		return list
	}
	for i, part := range [][]byte{ip.Payload()[:first], ip.Payload()[first:]} {
		f := encap.PutIPv6(make([]byte, 200), ip.Src(), ip.Dst(), fragmentHeader, hopLimit, fragmentHeaderLen+len(part))
		copy(f.Payload(), append([]byte{ip.Protocol, 0, 0, []byte{1, first}[i], 0, 0, 0, 7}, part...))
		list = append(list, f)
	}
	return list
}

// Translated fragments equal the fragments of the translated datagram.
func TestFragments(t *testing.T) {
	for client, server := range serverOf {
		x := newFixture(t, nil)
		for i, f := range fragmentsOf(named(datagram(balancer, task), client)) {
			if got, want := x.in(f), fragmentsOf(datagram(client, server))[i]; !bytes.Equal(got, want) {
				t.Errorf("fragment %d from %s:\n got %x\nwant %x", i, client, got, want)
			}
		}
		for i, f := range fragmentsOf(datagram(server, client)) {
			if got, want := x.out(f), fragmentsOf(datagram(task, balancer))[i]; !bytes.Equal(got, want) {
				t.Errorf("fragment %d to %s:\n got %x\nwant %x", i, client, got, want)
			}
		}
	}
}

// superPacket returns three segments of a size, with a partial checksum and a congestion mark.
func superPacket(from, to netip.AddrPort, size int) []byte {
	ip, _ := encap.ParseIP(segment(from, to, ack))
	ip.Packet = append(ip.Packet, make([]byte, 3*size)...)
	m := pkt.Meta{
		Flags: pkt.NeedsChecksum, GSO: pkt.GSOTCPv4, GSOSize: uint16(size),
		HeaderLen: uint16(ip.Transport + encap.TCPHeaderLen), CsumStart: uint16(ip.Transport), CsumOffset: encap.TCPChecksumOffset,
	}
	if ip.SetECN(encap.ECNCE); ip.Is6() {
		m.GSO = pkt.GSOTCPv6
		encap.IPv6(ip.Packet).SetPayloadLen(len(ip.Payload()))
	} else {
		encap.IPv4(ip.Packet).SetTotalLen(len(ip.Packet))
	}
	encap.TCP(ip.Payload()).SetChecksum(uint16(ip.PseudoSum(len(ip.Payload()))))
	frame := framed(ip.Packet)
	m.Put(frame)
	return frame
}

func TestSuperPacketsChangeTheirVersion(t *testing.T) {
	x := newFixture(t, nil)
	x.in(named(segment(balancer, task, syn), client6))
	if got, _ := x.In(superPacket(balancer, task, 1000), anybody, nobody); !bytes.Equal(got, superPacket(client6, task6, 1000)) {
		t.Errorf("the task gets %.70x", got)
	}
	for _, c := range []struct{ size, id, flags int }{{1220, 0, 0}, {1221, 3, dontFragment}} {
		frame, want := superPacket(task6, client6, c.size), superPacket(task, balancer, c.size)
		binary.BigEndian.PutUint32(want[pkt.MetaLen+4:], uint32(c.id<<16|c.flags))
		encap.IPv4(want[pkt.MetaLen:]).UpdateChecksum()
		if got := x.Answered(frame).Out(frame); !bytes.Equal(got, want) {
			t.Errorf("segments of %d bytes:\n got %.50x\nwant %.50x", c.size, got, want)
		}
	}
}

func TestYieldSparesOpenConnections(t *testing.T) {
	x := newFixture(t, nil)
	x.in(named(segment(balancer, task, syn), client))
	x.in(named(datagram(balancer, task), client))
	x.Yield(framed(segment(client, task, syn)))
	x.Yield(framed(datagram(client, task)))
	x.want(x.out(segment(task, client, rst)), task, balancer)
	x.Yield(framed(segment(client, task, ack)))
	x.want(x.out(segment(task, client, rst)), task, balancer)
	x.Yield(framed(segment(client, task, syn)))
	if x.out(segment(task, client, syn|ack)) != nil || x.out(datagram(task, client)) != nil {
		t.Error("answers in host mode go to the load balancer")
	}
}

func TestEndedFlowsAreNotRestored(t *testing.T) {
	path := filepath.Join(t.TempDir(), "flows")
	for range 2 {
		file, err := flowfile.Open(path, func(err error) { t.Error(err) })
		if err != nil {
			t.Fatal(err)
		}
		x := newFixture(t, file)
		if n := len(x.flows[flowtrack.In]); n > 0 {
			t.Errorf("%d flows were restored", n)
		}
		x.in(named(segment(balancer, task, syn), client))
		x.in(segment(balancer, task, rst))
		x.in(named(datagram(balancer, task), client))
		x.in(datagram(balancer, task))
	}
}

func TestClosedTableTakesNoDatagram(t *testing.T) {
	x := newFixture(t, nil)
	x.Close()
	if _, err := x.In(framed(named(datagram(balancer, task), client)), anybody, nobody); !errors.Is(err, ErrFull) {
		t.Errorf("error %v, want %v", err, ErrFull)
	}
}

func TestClientWithoutFreePort(t *testing.T) {
	x := newFixture(t, nil)
	x.in(named(datagram(balancer, task), client))
	key := (&Flow{protocol: encap.ProtocolUDP, server: task, shown: client}).key(flowtrack.Out)
	for port := range 1 << 16 {
		key.RemotePort = uint16(port)
		x.flows[flowtrack.Out][key] = &Flow{}
	}
	if _, err := x.In(framed(named(datagram(otherBalancer, task), client)), anybody, nobody); !errors.Is(err, ErrFull) || x.udp.Len() != 1 {
		t.Errorf("error %v, %d flows", err, x.udp.Len())
	}
	clear(x.flows[flowtrack.Out])
}
