package wire

import (
	"math"
	"net/netip"
	"slices"
	"testing"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/flowtrack"
)

const (
	syn = encap.TCPFlagSYN
	ack = encap.TCPFlagACK
	fin = encap.TCPFlagFIN | ack
	rst = encap.TCPFlagRST
)

var guest, peer = netip.MustParseAddr("10.0.0.2"), netip.MustParseAddr("10.0.0.3")

func keyOf(from, to netip.Addr, fromPort, toPort uint16) key {
	return flowtrack.KeyOf(encap.ProtocolTCP, netip.AddrPortFrom(from, fromPort), netip.AddrPortFrom(to, toPort))
}

// A flow feeds the segments of one connection to a table.
type flow struct {
	*Conntrack
	port uint16
}

func (f flow) send(flags uint16, seq uint32) {
	f.Sent(segment(keyOf(guest, peer, f.port, 80), flags, seq, 0, 0))
}

func (f flow) receive(flags uint16, acked uint32) {
	f.Received(segment(keyOf(peer, guest, 80, f.port), flags, 0, acked, 0))
}

func open(t *Conntrack, port uint16) flow {
	f := flow{t, port}
	f.send(syn, math.MaxUint32-1)
	f.receive(syn|ack, math.MaxUint32)
	return f
}

func (f flow) close() {
	f.send(fin, math.MaxUint32)
	f.receive(fin, 0)
	f.send(ack, 0)
}

func TestResets(t *testing.T) {
	for name, c := range map[string]struct {
		then func(flow)
		want []uint32
	}{
		"idle":               {func(flow) {}, []uint32{math.MaxUint32}},
		"not acknowledged":   {func(f flow) { f.send(ack, 500); f.send(ack, 100) }, []uint32{math.MaxUint32, 500}},
		"acknowledged":       {func(f flow) { f.send(ack, 500); f.receive(ack, 500) }, []uint32{500}},
		"half-closed":        {func(f flow) { f.send(fin, 5); f.receive(ack, 6) }, []uint32{6}},
		"closing":            {func(f flow) { f.send(fin, 5); f.ForgetClosing(guest) }, nil},
		"closed":             {flow.close, nil},
		"reset by the guest": {func(f flow) { f.send(rst, 0) }, nil},
		"reset by the peer":  {func(f flow) { f.receive(rst, 0) }, nil},
		"port used again":    {func(f flow) { f.close(); f.send(syn, 1<<31); f.receive(syn|ack, 1<<31+1) }, []uint32{1<<31 + 1}},
	} {
		table := new(Conntrack)
		c.then(open(table, 1))
		var got []uint32
		for _, frame := range table.Resets(guest) {
			ip, _ := encap.ParseIP(frame[pkt.MetaLen:])
			tcp := encap.TCP(ip.Payload())
			if got = append(got, tcp.Seq()); tcp.Flags() != rst || ip.Dst() != peer || !ip.TransportChecksumOK() {
				t.Errorf("%s: bad reset %x", name, frame)
			}
		}
		if !slices.Equal(got, c.want) || table.HasOpen(guest) != (got != nil) || table.HasOpen(peer) {
			t.Errorf("%s: resets at %v, want %v", name, got, c.want)
		}
	}
}

func TestOpenerComesFromTheHandshake(t *testing.T) {
	for first, want := range map[uint16]flowtrack.Opener{syn: flowtrack.Local, syn | ack: flowtrack.Remote, ack: flowtrack.Unknown} {
		f := flow{new(Conntrack), 20}
		f.send(first, 0)
		f.receive(ack, 1)
		if got := f.Flows(); len(got) != 1 || got[0].Opener() != want {
			t.Errorf("after flags %#x: %+v, want opener %d", first, got, want)
		}
	}
}

func TestIdleConnectionOutlivesShortOnes(t *testing.T) {
	table := new(Conntrack)
	open(table, 0)
	for port := range uint16(3 * MaxConns) {
		open(table, 1+port).close()
		flow{table, 30_000 + port}.send(syn, 0)
	}
	if resets := table.Resets(guest); len(resets) != 1 || len(table.conns) > 4*minPrune {
		t.Errorf("%d resets of %d connections, want one of a few", len(resets), len(table.conns))
	}
}

func TestFullTableForgetsTheIdle(t *testing.T) {
	table := new(Conntrack)
	busy := open(table, 0)
	for port := range uint16(3 * MaxConns) {
		open(table, 1+port)
		busy.receive(ack, 0)
	}
	has := func(port uint16) bool { return table.conns[keyOf(guest, peer, port, 80)] != nil }
	if len(table.conns) > MaxConns || !has(0) || has(1) || !has(3*MaxConns) {
		t.Errorf("%d connections; the busy one: %t, the oldest: %t, the newest: %t", len(table.conns), has(0), has(1), has(3*MaxConns))
	}
}
