package spec

import (
	"slices"
	"strings"
	"testing"

	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/policy"
)

// A node of version 0.6 would take the entry * for invalid, and deny all public hosts.
func TestAnyPublicHostAvoidsOldNodes(t *testing.T) {
	old := enforcingNode("old")
	old.Description.Engine.Labels[policy.LabelEgress] = "true"
	for labels, want := range map[string]struct {
		constrained bool
		warning     string
	}{
		"ovnd.egress=*:all":             {true, "do not run there"},
		"ovnd.egress=* ovnd.audit=true": {false, "reports public hosts too"},
		"ovnd.egress=*.a.test":          {},
	} {
		s, warnings, err := submit(t, &fakeControl{nodes: []*swarmapi.Node{old}}, Request{Spec: labelled(strings.Fields(labels)...)})
		if err != nil {
			t.Fatal(err)
		}
		constrained := s.Task.Placement != nil && slices.Contains(s.Task.Placement.Constraints, anyPublicConstraint)
		if constrained != want.constrained || strings.Contains(warnings, "the entry *") != (want.warning != "") || !strings.Contains(warnings, want.warning) {
			t.Errorf("%s: placement %v, warnings %q", labels, s.Task.Placement, warnings)
		}
	}
}
