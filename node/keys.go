package node

import (
	"context"
	"net/netip"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/model"
)

// Keys returns the state of the replacement of the swarm's keys.
func (n *Node) Keys() types.Keys { return types.Keys{Awaited: n.cluster.AwaitedNodes()} }

// ReplaceKeys makes the leader replace all of the swarm's shared keys, without waiting for any node.
func (n *Node) ReplaceKeys(ctx context.Context) error { return n.cluster.ReplaceKeys(ctx) }

// keyWarnings reports that a removed node still has keys of the swarm.
func (n *Node) keyWarnings() []types.Warning {
	if n.cluster == nil { // a guest has none
		return nil
	}
	var warnings []types.Warning
	if awaited := n.cluster.AwaitedNodes(); len(awaited) > 0 {
		cause, remedy := model.KeyWait(awaited)
		warnings = append(warnings, types.Warning{Code: types.WarnKeysWaiting, Level: types.LevelWarning, Cause: "A " + cause, Remedy: remedy})
	}
	if statedir.HasUnprintedKey(n.dirs.ClusterDir()) {
		warnings = append(warnings, types.Warning{
			Code: types.WarnUnlockKey, Level: types.LevelWarning,
			Cause:  "The swarm has a new unlock key, but no command on this manager has printed it yet. Until then, this manager can start without that key",
			Remedy: `Run "ovnd swarm unlock-key" on this manager, and store the key`,
		})
	}
	return warnings
}

// Reached extends cluster.TrustHooks.
func (h *swarmHooks) Reached() []netip.Addr {
	if m := h.membership(); m != nil {
		return m.Reached()
	}
	return nil
}

// IsRevoked extends cluster.TrustHooks.
func (h *swarmHooks) IsRevoked(nodeID string) bool {
	m := h.membership()
	return m != nil && m.IsRemoved(nodeID)
}
