package clientaddr

import (
	"net/netip"
	"testing"

	"github.com/ovnd/ovnd/internal/packet/ip6"
)

func TestShow(t *testing.T) {
	subnets := []netip.Prefix{netip.MustParsePrefix("10.0.0.5/24"), netip.MustParsePrefix("10.0.1.5/24")}
	gateway := netip.MustParsePrefix("172.18.0.1/16")
	views := []struct {
		name string
		View
	}{
		{"a task", View{Gateway: gateway, Subnets: subnets}},
		{"a task without a gateway", View{Subnets: subnets}},
		{"a task whose network has the gateway's address", View{Gateway: netip.MustParsePrefix("10.0.1.1/16"), Subnets: subnets}},
		{"the accepting node", View{OnMachine: true}},
	}
	const own, gw, standIn = "own", "172.18.0.1", "stand-in"
	for client, wants := range map[string][4]string{
		"198.51.100.9":           {own, own, own, own},
		"::ffff:198.51.100.9":    {own, own, own, own},
		"2001:db8::9":            {own, own, own, own},
		"192.168.1.9":            {own, own, own, own},
		"127.0.0.1":              {gw, standIn, standIn, own},
		"127.9.9.9":              {gw, standIn, standIn, own},
		"::ffff:127.0.0.1":       {gw, standIn, standIn, own},
		"::1":                    {gw, standIn, standIn, own},
		GatewayAddr.String():     {standIn, standIn, standIn, standIn},
		"10.0.0.9":               {standIn, standIn, standIn, own},
		"::ffff:10.0.1.9":        {standIn, standIn, standIn, own},
		"172.18.0.1":             {standIn, own, own, own},
		"172.18.200.9":           {standIn, own, own, own},
		"fd6f:766e:6400::ac12:1": {standIn, standIn, standIn, own},
		"169.254.0.9":            {standIn, standIn, standIn, own},
		"fe80::9%eth0":           {standIn, standIn, standIn, own},
	} {
		addr := netip.MustParseAddr(client)
		plain := addr.Unmap().WithZone("")
		for i, v := range views {
			want := map[string]netip.Addr{own: plain, gw: gateway.Addr(), standIn: ip6.StandIn(plain)}[wants[i]]
			if got := v.Show(addr); got != want {
				t.Errorf("%s sees %s as %s, want %s", v.name, client, got, want)
			}
		}
	}
}
