package nat

import (
	"net/netip"
	"slices"
	"testing"
)

// A member must not aim a node's pings at its loopback, a group or a privileged port.
func TestCandidatesAreOrdinaryAddresses(t *testing.T) {
	var b []byte
	for _, c := range []string{"127.0.0.1:4789", "[::1]:4789", "224.0.0.1:4789", "192.0.2.1:1023", "192.0.2.1:1024"} {
		b = appendAddrPort(b, netip.MustParseAddrPort(c))
	}
	if got := parseCandidates(b); !slices.Equal(got, []netip.AddrPort{netip.MustParseAddrPort("192.0.2.1:1024")}) {
		t.Errorf("candidates %v", got)
	}
}
