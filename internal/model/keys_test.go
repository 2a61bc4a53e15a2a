package model

import (
	"strings"
	"testing"

	"github.com/moby/moby/api/types/swarm"
)

func TestKeyReplacementWarnings(t *testing.T) {
	node := func(name string, state swarm.NodeState, labels ...string) (n swarm.Node) {
		n.Description.Hostname, n.Status.State = name, state
		n.Description.Engine.Labels = make(map[string]string)
		for _, l := range labels {
			n.Description.Engine.Labels[l] = "true"
		}
		if name == "leader" {
			n.ManagerStatus = &swarm.ManagerStatus{Leader: true}
		}
		return n
	}
	leader := node("leader", swarm.NodeStateReady, "ovnd", EngineLabelKeyRotation)
	for want, nodes := range map[string][]swarm.Node{
		"":                                  {leader, node("a", swarm.NodeStateReady, "ovnd")},
		"manager: a, b. They are cut off":   {leader, node("b", swarm.NodeStateDown, "ovnd"), node("a", swarm.NodeStateUnknown, "ovnd")},
		"manager: d. Restart Docker":        {leader, node("d", swarm.NodeStateDown)},
		"leader leader cannot replace them": {node("leader", swarm.NodeStateReady, "ovnd")},
	} {
		if got := strings.Join(KeyReplacementWarnings(nodes, nil), "\n"); !strings.Contains(got, want) || (got == "") != (want == "") {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
