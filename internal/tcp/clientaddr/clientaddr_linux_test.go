package clientaddr

import (
	"net"
	"net/netip"
	"testing"
)

func TestClientsAreNotLocalhost(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	found, ok := Find().For(localhost4)
	if !ok || found == localhost4 {
		t.Fatalf("clients appear as %s", found)
	}
	lost := &Source{v4: netip.MustParseAddr("192.0.2.254")}
	for source, want := range map[*Source]netip.Addr{Find(): found, lost: otherLoopback, nil: localhost4} {
		c, err := source.Dialer(new(net.Dialer), localhost4).Dial("tcp", l.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		if got := c.LocalAddr().(*net.TCPAddr).AddrPort().Addr().Unmap(); got != want {
			t.Errorf("%+v connects from %s, want %s", source, got, want)
		}
		c.Close()
	}
	if _, ok := lost.For(netip.IPv6Loopback()); ok {
		t.Error("a machine without IPv6 has a source for ::1")
	}
}
