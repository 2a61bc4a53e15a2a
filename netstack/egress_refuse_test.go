package netstack

import (
	"bytes"
	"log/slog"
	"net/netip"
	"strings"
	"testing"

	"golang.org/x/time/rate"
)

// The log says why a server cannot be reached, once in a while.
func TestRefusalsAreLogged(t *testing.T) {
	gateway := netip.MustParseAddr("172.18.0.1")
	for to, want := range map[string]string{"169.254.1.1:80": "link-local", "172.18.0.1:80": "--host-loopback", "224.0.0.1:80": "multicast"} {
		var out bytes.Buffer
		e := &Egress{cfg: EgressConfig{Gateway: netip.PrefixFrom(gateway, 16)}, log: slog.New(slog.NewTextHandler(&out, nil)), gateway: gateway, refusal: rate.Sometimes{Interval: refusalInterval}}
		e.refuse(netip.MustParseAddrPort(to))
		e.refuse(netip.MustParseAddrPort(to))
		if text := out.String(); !strings.Contains(text, to) || !strings.Contains(text, want) || strings.Count(text, "\n") != 1 {
			t.Errorf("%s: %q", to, text)
		}
	}
}
