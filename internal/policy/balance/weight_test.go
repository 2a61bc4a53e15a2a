package balance

import (
	"net/netip"
	"testing"
)

// Nodes of all versions must choose the same task for a client. The values are the first 8 bytes of the
// SHA-256 of the address, as IPv6, and the slot.
func TestWeightNeverChanges(t *testing.T) {
	for client, want := range map[string]uint64{"10.0.0.7": 0xe8c6998360f3be2b, "2001:db8::7": 0xeaa52aba4eca2765} {
		if got := weight(netip.MustParseAddr(client), "web.1"); got != want {
			t.Errorf("%s: weight %#x, want %#x", client, got, want)
		}
	}
}
