package clientaddr

import (
	"encoding/hex"
	"net/netip"
	"testing"
)

func TestProxyHeader(t *testing.T) {
	const start = "0d0a0d0a000d0a515549540a21"
	for _, c := range []struct{ client, server, want string }{
		{"198.51.100.9:5555", "192.0.2.1:80", "11000c" + "c6336409" + "c0000201" + "15b30050"},
		{"[::ffff:198.51.100.9]:5555", "[::ffff:192.0.2.1]:80", "11000c" + "c6336409" + "c0000201" + "15b30050"},
		{"172.18.0.1:5555", "[2001:db8::1]:80", "11000c" + "ac120001" + "00000000" + "15b30050"},
		{"[fe80::9%eth0]:5555", "[fe80::1%eth0]:80", "210024" + "fe800000000000000000000000000009" + "fe800000000000000000000000000001" + "15b30050"},
	} {
		if got := hex.EncodeToString(ProxyHeader(netip.MustParseAddrPort(c.client), netip.MustParseAddrPort(c.server))); got != start+c.want {
			t.Errorf("the header for %s is %s", c.client, got)
		}
	}
}
