// Package nodeinfo reads what a node of SwarmKit has said about itself.
package nodeinfo

import (
	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/model"
)

// Label returns an engine label of a node, or "".
func Label(n *swarmapi.Node, name string) string { return Labels(n)[name] }

// Labels returns the engine labels of a node. It has none before its first session.
func Labels(n *swarmapi.Node) map[string]string {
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
		return n.Description != nil && Label(n, LabelRestored) == ""
	}
	return n.Status.State == swarmapi.NodeStatus_READY
}

// LacksStableSlots reports whether a node has described itself, and does not know the label ovnd.slots.
func LacksStableSlots(n *swarmapi.Node) bool {
	return n.Description != nil && Label(n, model.EngineLabelSlots) != "true"
}
