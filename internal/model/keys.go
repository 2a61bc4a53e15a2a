package model

import (
	"fmt"
	"slices"
	"strings"

	"github.com/moby/moby/api/types/swarm"
)

// EngineLabelKeyRotation is "true" on nodes that, as the leader, replace the swarm's keys after the removal of a node.
const EngineLabelKeyRotation = "ovnd.key-rotation"

// maxNamedNodes limits the nodes that one warning names.
const maxNamedNodes = 20

// KeyReplacementWarnings returns what a user who has just removed a node has to know about the remaining ones.
func KeyReplacementWarnings(nodes []swarm.Node) (warnings []string) {
	var away, docker []string
	for _, n := range nodes {
		name, labels := n.Description.Hostname, n.Description.Engine.Labels
		if n.ManagerStatus != nil && n.ManagerStatus.Leader && labels[EngineLabelKeyRotation] != "true" {
			return []string{fmt.Sprintf("the removed node keeps the swarm's keys for up to 36 hours, because the leader %s cannot replace them: upgrade ovnd there, or demote it", name)}
		}
		switch {
		case n.Status.State == swarm.NodeStateReady, name == "":
		case labels["ovnd"] == "true":
			away = append(away, name)
		default:
			docker = append(docker, name)
		}
	}
	const cause = "the swarm's keys are being replaced, and these nodes reach no manager: "
	if len(away) > 0 {
		warnings = append(warnings, cause+listNodes(away)+". They are cut off from the other nodes until they reach one")
	}
	if len(docker) > 0 {
		warnings = append(warnings, cause+listNodes(docker)+". Restart Docker there when they reach one again")
	}
	return warnings
}

func listNodes(names []string) string {
	slices.Sort(names)
	if more := len(names) - maxNamedNodes; more > 0 {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:maxNamedNodes], ", "), more)
	}
	return strings.Join(names, ", ")
}
