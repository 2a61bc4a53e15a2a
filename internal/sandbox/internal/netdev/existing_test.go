package netdev

import (
	"fmt"
	"net/netip"
	"testing"
)

func TestHalves(t *testing.T) {
	for subnet, want := range map[string]string{
		"10.0.2.0/24": "[10.0.2.0/25 10.0.2.128/25]", "10.8.0.0/13": "[10.8.0.0/14 10.12.0.0/14]",
		"0.0.0.0/0": "[0.0.0.0/1 128.0.0.0/1]", "10.0.0.4/31": "[10.0.0.4/32 10.0.0.5/32]",
	} {
		if got := fmt.Sprint(halves(netip.MustParsePrefix(subnet))); got != want {
			t.Errorf("%s: %s, want %s", subnet, got, want)
		}
	}
}
