package model

import (
	"fmt"
	"maps"
	"slices"

	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/internal/text/printable"
)

// EngineLabelKeyRotation is "true" on nodes that, as the leader, replace the swarm's keys after the removal of a node.
const EngineLabelKeyRotation = "ovnd.key-rotation"

// EngineLabelKeyWait is "true" on nodes that, as the leader, let that replacement wait for members that reach no manager.
const EngineLabelKeyWait = "ovnd.key-wait"

// maxNamedNodes limits the nodes that one warning names.
const maxNamedNodes = 20

// KeyReplacementWarnings returns what a user who has just removed a node has to know about the remaining ones.
// awaited has the host names, by ID, of those for which the replacement of the keys waits.
func KeyReplacementWarnings(nodes []swarm.Node, awaited map[string]string) (warnings []string) {
	var away, docker []string
	for _, n := range nodes {
		name, labels := n.Description.Hostname, n.Description.Engine.Labels
		if n.ManagerStatus != nil && n.ManagerStatus.Leader && labels[EngineLabelKeyRotation] != "true" {
			return []string{fmt.Sprintf("the removed node keeps the swarm's keys for up to 36 hours, because the leader %s cannot replace them: demote the managers that run Docker", name)}
		}
		switch {
		case n.Status.State == swarm.NodeStateReady, name == "", awaited[n.ID] != "":
		case labels["ovnd"] == "true":
			away = append(away, name)
		default:
			docker = append(docker, name)
		}
	}
	if len(awaited) > 0 {
		cause, remedy := KeyWait(awaited)
		warnings = append(warnings, "a "+cause+". "+remedy)
	}
	const cause = "the swarm's keys are being replaced, and these nodes reach no manager: "
	if len(away) > 0 {
		warnings = append(warnings, cause+listNodes(away)+". They are cut off from the other nodes until they reach a manager")
	}
	if len(docker) > 0 {
		warnings = append(warnings, cause+listNodes(docker)+". Restart Docker there when they reach a manager again")
	}
	return warnings
}

// KeyWait describes the wait for some nodes. The cause begins after "a".
func KeyWait(awaited map[string]string) (cause, remedy string) {
	return "removed node keeps the swarm's keys until these nodes reach a manager, because new keys would cut them off: " + listNodes(slices.Collect(maps.Values(awaited))),
		`Connect or remove them, or replace the keys at once with "ovnd swarm update --replace-keys"`
}

func listNodes(names []string) string {
	slices.Sort(names)
	return printable.FirstNames(names, maxNamedNodes)
}
