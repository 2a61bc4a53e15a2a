package overlay

import (
	"net/netip"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/nat"
)

// Peers that cannot send through NAT are named as such, instead of being searched for.
func TestUnreachable(t *testing.T) {
	at := func(n byte) netip.Addr { return netip.AddrFrom4([4]byte{192, 0, 2, n}) }
	networks := []*directory.Snapshot{{
		Peers:       map[netip.Addr]string{at(1): directory.NewName(), at(2): directory.NewName(), at(3): "5cd547ec3efb"},
		Identities:  map[string]directory.Identity{"n1": {VTEP: at(1)}},
		StaticVTEPs: []directory.StaticVTEP{{VTEP: at(4)}},
	}}
	for addr, want := range map[netip.Addr]string{at(1): "", at(2): "older version", at(3): "Docker's node", at(4): "external device", at(5): ""} {
		if got := unreachable(networks, addr); got != want {
			t.Errorf("%s: %q, want %q", addr, got, want)
		}
	}
}

// A task that stops waits for handshakes with the farthest node, also through NAT.
func TestLongestRoundTrip(t *testing.T) {
	at := func(n byte) netip.Addr { return netip.AddrFrom4([4]byte{192, 0, 2, n}) }
	trips := map[netip.Addr]time.Duration{at(1): 5 * time.Millisecond, at(9): time.Second}
	paths := map[netip.Addr]nat.Path{
		at(2): {Direct: netip.AddrPortFrom(at(2), 4789), RTT: 30 * time.Millisecond},
		at(3): {Relay: at(1), RTT: 20 * time.Millisecond},
	}
	pathTo := func(a netip.Addr) (nat.Path, bool) { p, ok := paths[a]; return p, ok }
	for want, peers := range map[time.Duration][]byte{0: nil, 5 * time.Millisecond: {1}, 30 * time.Millisecond: {1, 2}, 40 * time.Millisecond: {1, 2, 3}} {
		on := make(map[netip.Addr]string)
		for _, n := range peers {
			on[at(n)] = ""
		}
		if got := longestOf(on, trips, pathTo); got != want {
			t.Errorf("peers %v: %v, want %v", peers, got, want)
		}
	}
}
