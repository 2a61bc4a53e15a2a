package ip6

import (
	"net/netip"
	"testing"
)

// TestOnBridge fixes the prefix, which running sandboxes have.
func TestOnBridge(t *testing.T) {
	p := netip.MustParsePrefix("172.18.0.2/16")
	ula := PrefixOnBridge(p)
	if ula.String() != "fd6f:766e:6400::ac12:2/112" || BridgeAddr(ula.Addr()) != p.Addr() {
		t.Errorf("%s has the ULA %s, which belongs to %s", p, ula, BridgeAddr(ula.Addr()))
	}
	for _, other := range []netip.Addr{{}, p.Addr(), netip.MustParseAddr("2001:db8::ac12:2")} {
		if got := BridgeAddr(other); got != other {
			t.Errorf("BridgeAddr(%s) = %s", other, got)
		}
	}
}
