package netmon

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/ovnd/ovnd/internal/lab"
)

// A machine gets a VPN, routes through it, and then the internet.
func TestRoutes6(t *testing.T) {
	l := lab.New(t)
	h := l.Host("server")
	l.Veth(1500, lab.End{Host: h, Name: "eth0", Addrs: []string{"192.168.1.2/24"}}, lab.End{Host: l.Host("router"), Name: "lan"})
	expect := func(want string) {
		t.Helper()
		var got string
		err := h.Do(func() error {
			only, ok := Routes6()
			got = fmt.Sprint(only, ok, HasRoute(netip.MustParseAddr("2001:db8:9::1")))
			return nil
		})
		if err != nil || got != want {
			t.Errorf("routes, IPv6 and a route to the internet: %s, want %s; %v", got, want, err)
		}
	}
	expect("[] false false")
	h.Addr("eth0", "fd12:3456::1/64")
	expect("[fc00::/7] true false")
	h.Route("fd99::/48", "eth0", netip.Addr{})
	h.Route("2001:db8:5::/48", "eth0", netip.Addr{})
	expect("[2001:db8:5::/48 fc00::/7] true false")
	h.Route("2000::/3", "eth0", netip.Addr{})
	expect("[] true true")
}
