// Package nodeinfo reads what a node of SwarmKit has said about itself.
package nodeinfo

import swarmapi "github.com/moby/swarmkit/v2/api"

// Label returns an engine label of a node, or "".
func Label(n *swarmapi.Node, name string) string { return Labels(n)[name] }

// Labels returns the engine labels of a node. It has none before its first session.
func Labels(n *swarmapi.Node) map[string]string {
	if n.Description == nil || n.Description.Engine == nil {
		return nil
	}
	return n.Description.Engine.Labels
}
