package subnets

import (
	"net/netip"
	"slices"
	"strings"
	"testing"
)

const (
	vpn = "10.0.0.0/8 172.16.0.0/12 192.168.0.0/16 "
	lan = "192.168.1.0/24 192.168.1.7/32 "
)

func TestChoose(t *testing.T) {
	for _, tc := range []struct {
		name, routes, own     string
		pool, gateway, bridge string
		hides                 bool
	}{
		{"Docker's choices", lan, "", "10.0.0.0/8", "172.18.0.0/16", "172.17.0.0/16", false},
		{"a second network", lan, "172.17.0.0/16", "10.0.0.0/8", "172.18.0.0/16", "172.19.0.0/16", false},
		{"an office that the swarm never reaches", "10.77.0.0/16", "", "10.0.0.0/8", "172.18.0.0/16", "172.17.0.0/16", false},
		{"an office at the first subnet", "10.0.0.0/24", "", "10.128.0.0/9", "172.18.0.0/16", "172.17.0.0/16", false},
		{"a VPN with all of 10.0.0.0/8", "10.0.0.0/8", "", "172.24.0.0/13", "172.18.0.0/16", "172.17.0.0/16", false},
		{"a VPN with two ranges", lan + "10.0.0.0/8 172.16.0.0/12", "", "192.168.128.0/17", "100.72.0.0/16", "192.168.16.0/20", false},
		{"a VPN with all private ranges", lan + vpn, "", "100.80.0.0/12", "100.72.0.0/16", "100.76.0.0/20", false},
		{"and peers of a mesh VPN", lan + vpn + "100.80.1.1/32 100.72.9.9/32 100.76.0.5/32", "", "100.120.0.0/13", "100.73.0.0/16", "100.76.16.0/20", false},
		{"and the shared range", lan + vpn + "100.64.0.0/10", "100.76.0.0/20", "100.80.0.0/12", "100.72.0.0/16", "100.76.16.0/20", true},
		{"and an address in it", lan + vpn + "100.64.0.0/10 100.64.0.0/11 100.96.0.0/11", "", "10.0.0.0/8", "172.18.0.0/16", "172.17.0.0/16", true},
	} {
		routes, own := parse(strings.Fields(tc.routes)...), parse(strings.Fields(tc.own)...)
		pool, hides := ChoosePool(routes)
		got := []string{pool.String(), Choose(ForGateway(), own, routes).String(), Choose(ForBridges(), own, routes).String()}
		if want := []string{tc.pool, tc.gateway, tc.bridge}; !slices.Equal(got, want) || hides != tc.hides {
			t.Errorf("%s: %v, hides: %t; want %v, %t", tc.name, got, hides, want, tc.hides)
		}
	}
}

func TestChooseNeverOverlapsOwnSubnets(t *testing.T) {
	var own []netip.Prefix
	for range ForBridges() {
		p := Choose(ForBridges(), own, parse(strings.Fields(lan+vpn)...))
		if !p.IsValid() || slices.ContainsFunc(own, p.Overlaps) {
			t.Fatalf("network %d gets %v", len(own), p)
		}
		own = append(own, p)
	}
	if p := Choose(ForBridges(), own, nil); p.IsValid() {
		t.Errorf("%v is given twice", p)
	}
}
