package vip

import (
	"net/netip"
	"testing"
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
