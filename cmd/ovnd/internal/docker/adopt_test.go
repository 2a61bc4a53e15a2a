package docker

import (
	"strings"
	"testing"

	"github.com/moby/moby/api/types/swarm"
)

func TestKeyWarningsAfterElection(t *testing.T) {
	node := func(name string, state swarm.NodeState) swarm.Node {
		return swarm.Node{ID: name, Description: swarm.NodeDescription{Hostname: name}, Status: swarm.NodeStatus{State: state}}
	}
	got := strings.Join(keyWarnings([]swarm.Node{node("healthy", swarm.NodeStateUnknown), node("lost", swarm.NodeStateDown)}, nil), "\n")
	if !strings.Contains(got, "reach no manager: lost.") || strings.Contains(got, "healthy") || !strings.Contains(got, "new leader") {
		t.Errorf("the warnings are %q", got)
	}
}
