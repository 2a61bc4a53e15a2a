package vip

import (
	"net/netip"
	"testing"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
)

// A server that listens on the alias answers at the port's address. Connections
// from the sandbox itself are not changed.
func TestAlias(t *testing.T) {
	for _, v6 := range []bool{false, true} {
		client, addr, alias := client4, netip.MustParseAddr("10.0.0.5"), netip.MustParseAddr("10.0.1.7")
		if v6 {
			client, addr, alias = client6, netip.MustParseAddr("fd01::5"), netip.MustParseAddr("fd02::7")
		}
		a := NewAlias(addr, alias)
		for _, m := range []message{{flags: syn}, {flags: ack, data: 99, partial: true}, {udp: true, data: 9}} {
			m.from, m.to = client, netip.AddrPortFrom(addr, 80)
			frame := m.frame()
			a.In(frame)
			if got := parse(t, frame); got.to != netip.AddrPortFrom(alias, 80) || got.from != client {
				t.Errorf("packet to the server delivered as %+v, want it at the alias", got)
			}
			m.from, m.to = netip.AddrPortFrom(alias, 80), client
			frame = m.frame()
			a.Out(frame)
			if got := parse(t, frame); got.from != netip.AddrPortFrom(addr, 80) || got.to != client {
				t.Errorf("answer sent as %+v, want it from the port's address", got)
			}
			m.from, m.to = client, netip.AddrPortFrom(addr, 40000)
			frame = m.frame()
			a.In(frame)
			if got := parse(t, frame); got.to != m.to {
				t.Errorf("answer to the sandbox's own connection delivered as %+v, want it unchanged", got)
			}
		}
	}
}

// Only the first fragment of a datagram has its ports. The others go where it went.
func TestAliasOfFragments(t *testing.T) {
	addr, alias := netip.MustParseAddr("10.0.0.5"), netip.MustParseAddr("10.0.1.7")
	a := NewAlias(addr, alias)
	for port, want := range map[uint16]netip.Addr{80: alias, 40000: addr} {
		id := port
		a.In(message{from: client4, to: netip.AddrPortFrom(addr, port), udp: true, data: 8, id: id}.frame())
		later := laterFragment(client4.Addr(), addr, id)
		a.In(later)
		if got := encap.IPv4(later[pkt.MetaLen:]).Dst(); got != want {
			t.Errorf("the second fragment for port %d goes to %s, want %s", port, got, want)
		}
	}
}
