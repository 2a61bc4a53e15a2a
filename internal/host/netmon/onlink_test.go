package netmon

import (
	"net/netip"
	"testing"

	"github.com/ovnd/ovnd/internal/lab"
)

func TestOnPrivateLink(t *testing.T) {
	l := lab.New(t)
	h := l.Host("server")
	l.Veth(1500, lab.End{Host: h, Name: "eth0", Addrs: []string{"192.168.1.2/24", "fd00::2/64"}}, lab.End{Host: l.Host("router"), Name: "lan"})
	h.Route("0.0.0.0/0", "eth0", netip.Addr{})
	h.Route("10.8.0.1/32", "eth0", netip.Addr{})
	h.Route("172.16.0.0/16", "eth0", netip.MustParseAddr("192.168.1.1"))
	for _, c := range []struct {
		src, dst string
		want     bool
	}{
		{"192.168.1.2", "192.168.1.3", true},
		{"0.0.0.0", "192.168.1.2", true},
		{"192.168.1.2", "10.8.0.1", true},
		{"127.0.0.2", "127.0.0.3", true},
		{"fd00::2", "fd00::3", true},
		{"192.168.1.2", "10.8.0.3", false},
		{"192.168.1.2", "172.16.0.2", false},
		{"fd00::2", "fd01::3", false},
	} {
		var got bool
		err := h.Do(func() error {
			got = OnPrivateLink(netip.MustParseAddr(c.src), netip.MustParseAddr(c.dst))
			return nil
		})
		if err != nil || got != c.want {
			t.Errorf("from %s to %s: %t, want %t; %v", c.src, c.dst, got, c.want, err)
		}
	}
}

func TestFitsRoute(t *testing.T) {
	l := lab.New(t)
	h := l.Host("server")
	addrs := []string{"192.0.2.2/24", "192.0.2.3/32", "10.9.0.1/24", "203.0.113.7/32", "2001:db8::2/64", "2001:db8::3/64"}
	l.Veth(1500, lab.End{Host: h, Name: "eth0", Addrs: addrs}, lab.End{Host: l.Host("router"), Name: "lan"})
	l.Veth(1500, lab.End{Host: h, Name: "vpn", Addrs: []string{"10.8.0.1/32", "fd00::1/64"}}, lab.End{Host: l.Host("peer"), Name: "vpn"})
	h.Route("0.0.0.0/0", "eth0", netip.MustParseAddr("192.0.2.1"))
	h.Route("::/0", "eth0", netip.MustParseAddr("fe80::1"))
	h.Route("10.8.0.0/16", "vpn", netip.Addr{})
	for _, c := range []struct {
		src, dst string
		want     bool
	}{
		{"192.0.2.2", "198.51.100.1", true},
		{"192.0.2.3", "198.51.100.1", true},
		{"192.0.2.3", "192.0.2.9", true},
		{"203.0.113.7", "198.51.100.1", true},
		{"10.8.0.1", "10.8.1.1", true},
		{"2001:db8::2", "2001:db8:1::1", true},
		{"2001:db8::3", "2001:db8:1::1", true},
		{"10.8.0.1", "198.51.100.1", false},
		{"10.9.0.1", "198.51.100.1", false},
		{"192.0.2.2", "10.8.1.1", false},
		{"192.0.2.4", "198.51.100.1", false}, // the machine has lost it
		{"fd00::1", "2001:db8:1::1", false},
	} {
		var got bool
		err := h.Do(func() error {
			got = FitsRoute(netip.MustParseAddr(c.src), netip.MustParseAddr(c.dst))
			return nil
		})
		if err != nil || got != c.want {
			t.Errorf("from %s to %s: %t, want %t; %v", c.src, c.dst, got, c.want, err)
		}
	}
}
