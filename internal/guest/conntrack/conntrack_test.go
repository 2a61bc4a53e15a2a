package conntrack

import (
	"math"
	"net/netip"
	"slices"
	"testing"

	"github.com/ovnd/ovnd/encap"
)

const (
	syn = encap.TCPFlagSYN
	ack = encap.TCPFlagACK
	fin = encap.TCPFlagFIN | ack
	rst = encap.TCPFlagRST
)

var guest, peer = netip.MustParseAddr("10.0.0.2"), netip.MustParseAddr("10.0.0.3")

// A flow feeds the segments of one connection to a table.
type flow struct {
	*Table
	port uint16
}

func (f flow) send(flags uint16, seq uint32) {
	f.Sent(key{guest.As4(), peer.As4(), f.port, 80}.segment(flags, seq, 0, 0))
}

func (f flow) receive(flags uint16, acked uint32) {
	f.Received(key{peer.As4(), guest.As4(), 80, f.port}.segment(flags, 0, acked, 0))
}

func open(t *Table, port uint16) flow {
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
		table := new(Table)
		c.then(open(table, 1))
		var got []uint32
		for _, frame := range table.Resets(guest) {
			ip, tcp := parse(frame)
			if got = append(got, tcp.Seq()); tcp.Flags() != rst || ip.Dst() != peer || !ip.TransportChecksumOK() {
				t.Errorf("%s: bad reset %x", name, frame)
			}
		}
		if !slices.Equal(got, c.want) || table.HasOpen(guest) != (got != nil) || table.HasOpen(peer) {
			t.Errorf("%s: resets at %v, want %v", name, got, c.want)
		}
	}
}

func TestIdleConnectionOutlivesShortOnes(t *testing.T) {
	table := new(Table)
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
	table := new(Table)
	busy := open(table, 0)
	for port := range uint16(3 * MaxConns) {
		open(table, 1+port)
		busy.receive(ack, 0)
	}
	has := func(port uint16) bool { return table.conns[key{guest.As4(), peer.As4(), port, 80}] != nil }
	if len(table.conns) > MaxConns || !has(0) || has(1) || !has(3*MaxConns) {
		t.Errorf("%d connections; the busy one: %t, the oldest: %t, the newest: %t", len(table.conns), has(0), has(1), has(3*MaxConns))
	}
}
