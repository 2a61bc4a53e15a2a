// Package inspect answers questions about SwarmKit's objects: what a node has reported about itself, and what an
// update of a service does to its tasks.
package inspect

import (
	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/model"
)

// EngineLabel returns an engine label of a node, or "".
func EngineLabel(n *swarmapi.Node, name string) string { return EngineLabels(n)[name] }

// EngineLabels returns the engine labels of a node. It has none before its first session.
func EngineLabels(n *swarmapi.Node) map[string]string {
	if n.Description == nil || n.Description.Engine == nil {
		return nil
	}
	return n.Description.Engine.Labels
}

// LabelRestored marks the nodes of a restored backup. It vanishes with their first session, which replaces
// their description.
const LabelRestored = "ovnd.restored"

// IsPresumedUp reports whether a node is ready, or was so until the last election. A new leader sets all nodes that are
// not down to Unknown, until they open a session or time out. Nodes that never had a session, and those of a
// restored backup, are Unknown too, but nothing suggests that they are up.
func IsPresumedUp(n *swarmapi.Node) bool {
	if n.Status.State == swarmapi.NodeStatus_UNKNOWN {
		return n.Description != nil && EngineLabel(n, LabelRestored) == ""
	}
	return n.Status.State == swarmapi.NodeStatus_READY
}

// LacksStableSlots reports whether a node has described itself, and does not know the label ovnd.slots.
func LacksStableSlots(n *swarmapi.Node) bool {
	return n.Description != nil && EngineLabel(n, model.EngineLabelSlots) != "true"
}

const (
	// LabelEphemeral is set on nodes that never return under their ID after they have ended, and delete their volumes.
	LabelEphemeral = "ovnd.ephemeral"
	// LabelMoves is "true" on nodes that take part in the moves of volumes.
	LabelMoves = "ovnd.volume-moves"
)

// CanMoveVolumes reports whether a node has LabelMoves.
func CanMoveVolumes(n *swarmapi.Node) bool { return EngineLabel(n, LabelMoves) == "true" }
