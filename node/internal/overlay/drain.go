package overlay

import (
	"context"
	"net/netip"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/nattraversal"
)

// Drain takes a task's endpoints, given by network ID, out of the names and load balancers
// of all nodes. It returns when the task gets no new connections, or an error if a node has
// not answered in time.
func (m *Membership) Drain(ctx context.Context, endpoints map[string]string) error {
	var g errgroup.Group
	var longest time.Duration // round trip to a node that may have begun a connection
	for networkID, endpointID := range endpoints {
		longest = max(longest, m.longestRoundTrip(networkID))
		g.Go(func() error { return m.disc.Drain(ctx, networkID, endpointID) })
	}
	err := g.Wait()
	// A client's SYN may be on its way since just before its node knew: only when it has
	// arrived does the task's sandbox show the handshake.
	backoff.Sleep(ctx, min(longest*3/2, maxHandshake))
	return err
}

// GossipBacklog estimates how long gossip takes to send the records that this node has changed on some networks.
func (m *Membership) GossipBacklog(networkIDs []string) (longest time.Duration) {
	for _, id := range networkIDs {
		longest = max(longest, m.disc.Backlog(id))
	}
	return longest
}

// maxHandshake limits the wait for SYNs to a task that stops.
const maxHandshake = time.Second

// longestRoundTrip returns the longest known round trip to another node on a network.
func (m *Membership) longestRoundTrip(networkID string) time.Duration {
	snap := m.store.Load(networkID)
	if snap == nil {
		return 0
	}
	return longestOf(snap.Peers, m.disc.RoundTrips(), m.traverse.Path)
}

// longestOf returns the longest round trip to a peer, by the measured ones or, if NAT lies between, by
// the path.
func longestOf(peers map[netip.Addr]string, trips map[netip.Addr]time.Duration, pathTo func(netip.Addr) (nattraversal.Path, bool)) (longest time.Duration) {
	for addr := range peers {
		trip := trips[addr]
		if path, ok := pathTo(addr); ok {
			trip = path.RTT
			if !path.Direct.IsValid() {
				trip *= 2 // from the relay to the node it may take as long
			}
		}
		longest = max(longest, trip)
	}
	return longest
}
