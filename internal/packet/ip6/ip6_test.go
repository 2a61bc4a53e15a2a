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

func TestStandIn(t *testing.T) {
	of := func(a string) netip.Addr { return StandIn(netip.MustParseAddr(a)) }
	a := of("2001:db8::2")
	if !netip.MustParsePrefix("240.0.0.0/4").Contains(a) || a != of("2001:db8::ffff:1:2:3") || a == of("2001:db8:0:1::2") {
		t.Errorf("stand-in %s; of the same /64 %s; of the next %s", a, of("2001:db8::ffff:1:2:3"), of("2001:db8:0:1::2"))
	}
}
