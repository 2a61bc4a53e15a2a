package netmon

import (
	"net/netip"
	"slices"
	"testing"

	"github.com/ovnd/ovnd/internal/lab"
)

func TestMachineRoutes(t *testing.T) {
	l := lab.New(t)
	h := l.Host("laptop")
	l.Veth(1500, lab.End{Host: h, Name: "eth0", Addrs: []string{"192.168.1.2/24"}}, lab.End{Host: l.Host("router"), Name: "lan"})
	wanted := map[string]bool{"10.8.0.0/16": true, "0.0.0.0/0": false, "128.0.0.0/1": false} // a VPN's half is a default route
	for route := range wanted {
		h.Route(route, "eth0", netip.Addr{})
	}
	wanted["192.168.1.0/24"] = true
	var routes []netip.Prefix
	if err := h.Do(func() (err error) { routes, err = MachineRoutes(); return err }); err != nil {
		t.Fatal(err)
	}
	for route, want := range wanted {
		if slices.Contains(routes, netip.MustParsePrefix(route)) != want {
			t.Errorf("%v has %s: %t, want %t", routes, route, !want, want)
		}
	}
}
