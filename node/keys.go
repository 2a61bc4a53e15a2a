package node

import (
	"context"
	"net/netip"

	"github.com/ovnd/ovnd/api/types"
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
	awaited := n.cluster.AwaitedNodes()
	if len(awaited) == 0 {
		return nil
	}
	cause, remedy := model.KeyWait(awaited)
	return []types.Warning{{Code: types.WarnKeysWaiting, Level: types.LevelWarning, Cause: "A " + cause, Remedy: remedy}}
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
