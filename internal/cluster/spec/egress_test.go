package spec

import (
	"slices"
	"strings"
	"testing"

	swarmapi "github.com/moby/swarmkit/v2/api"
)

// Docker's nodes would let all traffic out.
func TestAllowlistAvoidsDockersNodes(t *testing.T) {
	for labels, want := range map[string]struct{ anyPublic, warns bool }{
		"ovnd.egress=*:all":             {true, true},
		"ovnd.egress=* ovnd.audit=true": {},
		"ovnd.egress=*.a.test":          {warns: true},
	} {
		s, warnings, err := submit(t, &fakeControl{nodes: []*swarmapi.Node{dockerNode("docker")}}, Request{Spec: labelled(strings.Fields(labels)...)})
		if err != nil {
			t.Fatal(err)
		}
		constrained := s.Task.Placement != nil && slices.Contains(s.Task.Placement.Constraints, anyPublicConstraint)
		if constrained != want.anyPublic || strings.Contains(warnings, "node docker cannot enforce") != want.warns {
			t.Errorf("%s: placement %v, warnings %q", labels, s.Task.Placement, warnings)
		}
	}
}
