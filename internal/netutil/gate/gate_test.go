package gate

import (
	"net/netip"
	"testing"
)

func TestGate(t *testing.T) {
	var g Gate
	var leaves []func()
	for i, c := range []struct {
		from string
		ok   bool
	}{
		{"192.0.2.1", true},
		{"::ffff:192.0.2.1", true},
		{"192.0.2.1", false},
		{"2001:db8::1", true},
		{"2001:db8::2", true},
		{"2001:db8::3", false},
		{"2001:db8:0:1::1", true},
		{"192.0.2.2", false}, // five in all
	} {
		leave, ok := g.Enter(netip.MustParseAddr(c.from), 5, 2)
		if ok != c.ok {
			t.Fatalf("connection %d, from %s: %t", i, c.from, ok)
		}
		if ok {
			leaves = append(leaves, leave)
		}
	}
	for _, leave := range leaves {
		leave()
	}
	if g.total != 0 || len(g.bySource) != 0 {
		t.Errorf("%d connections of %d sources remain", g.total, len(g.bySource))
	}
}
