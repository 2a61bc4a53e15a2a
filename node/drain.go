package node

import (
	"net/netip"
	"time"

	"github.com/ovnd/ovnd/nat"
)

// maxHandshake limits the wait for handshakes with a task that stops.
const maxHandshake = time.Second

// longestRoundTrip returns the longest known round trip to another node on a network.
func (m *member) longestRoundTrip(networkID string) time.Duration {
	snap := m.networks.store.Load(networkID)
	if snap == nil {
		return 0
	}
	return longestOf(snap.Peers, m.disc.RoundTrips(), m.traverse.Path)
}

// longestOf returns the longest round trip to a peer, by the measured ones or, if NAT lies between, by
// the path.
func longestOf(peers map[netip.Addr]string, trips map[netip.Addr]time.Duration, pathTo func(netip.Addr) (nat.Path, bool)) (longest time.Duration) {
	for addr := range peers {
		trip := trips[addr]
		if path, ok := pathTo(addr); ok {
			if trip = path.RTT; !path.Direct.IsValid() {
				trip *= 2 // from the relay to the node it may take as long
			}
		}
		longest = max(longest, trip)
	}
	return longest
}
