package clientaddr

import (
	"net/netip"
	"testing"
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
	}
	const own, standIn = "own", "stand-in"
	for client, wants := range map[string][3]string{
		"198.51.100.9":           {own, own, own},
		"::ffff:198.51.100.9":    {own, own, own},
		"2001:db8::9":            {own, own, own},
		"192.168.1.9":            {own, own, own},
		"127.0.0.1":              {standIn, standIn, standIn},
		"127.9.9.9":              {standIn, standIn, standIn},
		"::ffff:127.0.0.1":       {standIn, standIn, standIn},
		"::1":                    {standIn, standIn, standIn},
		GatewayAddr.String():     {standIn, standIn, standIn},
		"10.0.0.9":               {standIn, standIn, standIn},
		"::ffff:10.0.1.9":        {standIn, standIn, standIn},
		"172.18.0.1":             {standIn, own, own},
		"172.18.200.9":           {standIn, own, own},
		"fd6f:766e:6400::ac12:1": {standIn, standIn, standIn},
		"250.0.0.9":              {standIn, standIn, standIn},
		"192.88.99.1":            {standIn, standIn, standIn},
		"169.254.0.9":            {standIn, standIn, standIn},
		"fe80::9%eth0":           {standIn, standIn, standIn},
	} {
		addr := netip.MustParseAddr(client)
		plain := addr.Unmap().WithZone("")
		for i, v := range views {
			want := map[string]netip.Addr{own: plain, standIn: StandIn(plain)}[wants[i]]
			if got := v.Show(addr); got != want {
				t.Errorf("%s sees %s as %s, want %s", v.name, client, got, want)
			}
		}
	}
}

func TestForRules(t *testing.T) {
	for client, want := range map[string]string{"::ffff:127.0.0.1": "127.0.0.1", "fe80::9%eth0": "fe80::9", "127.0.0.7": "255.0.0.7"} {
		if got := ForRules(netip.MustParseAddr(client)); got.String() != want {
			t.Errorf("rules know %s as %s, want %s", client, got, want)
		}
	}
}
