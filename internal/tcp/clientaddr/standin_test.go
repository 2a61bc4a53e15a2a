package clientaddr

import (
	"net/netip"
	"testing"
)

func TestStandIn(t *testing.T) {
	of := func(a string) netip.Addr { return StandIn(netip.MustParseAddr(a)) }
	for client, want := range map[string]string{
		"127.0.0.1": "192.88.99.1", "::ffff:127.9.9.9": "192.88.99.1", "::1": "192.88.99.1", "0.0.0.0": "192.88.99.2", "127.0.0.7": "192.88.99.7",
	} {
		if got := of(client); got.String() != want {
			t.Errorf("%s appears as %s, want %s", client, got, want)
		}
	}
	if a := of("2001:db8::2"); a != of("2001:db8::ffff:1:2:3") || a == of("2001:db8:0:1::2") {
		t.Errorf("stand-in %s; of the same /64 %s; of the next %s", a, of("2001:db8::ffff:1:2:3"), of("2001:db8:0:1::2"))
	}
	// The first of these clients claim the stand-ins that a server may trust.
	for client, i := StandIns.Addr(), 0; i < 5000; client, i = client.Next(), i+1 {
		if a := StandIn(client); !IsStandIn(a) || a.IsPrivate() || a.As4()[3] < firstHashed || StandIn(a) != a {
			t.Fatalf("%s appears as %s, and that as %s", client, a, StandIn(a))
		}
	}
}
