package spec

import (
	"slices"
	"strings"

	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/model"
)

// protections are the features that a node without them would silently leave out. Their constraints keep
// tasks away from such nodes, also from those that join later.
var protections = []struct {
	constraint string
	usedBy     func(*swarmapi.ServiceSpec) bool
}{
	{rulesConstraint, needsFirewall},
	{egressConstraint, limitsEgress},
	{anyPublicConstraint, limitsEgressToPublic},
	{model.ConstraintHostIP, hasHostIPs},
	{portRangesConstraint, hasLargeRange},
	{slotsConstraint, hasStableSlots},
}

// constrain adds the constraints of the protections that a service uses, and removes those that it uses no longer.
func constrain(s *swarmapi.ServiceSpec, current *swarmapi.Service) {
	for _, f := range protections {
		isOurs := func(c string) bool { return strings.ReplaceAll(c, " ", "") == f.constraint }
		switch p := s.Task.Placement; {
		case !f.usedBy(s):
			if p != nil && current != nil && f.usedBy(&current.Spec) {
				p.Constraints = slices.DeleteFunc(slices.Clone(p.Constraints), isOurs)
			}
		case p == nil:
			s.Task.Placement = &swarmapi.Placement{Constraints: []string{f.constraint}}
		case !slices.ContainsFunc(p.Constraints, isOurs):
			p.Constraints = append(slices.Clone(p.Constraints), f.constraint)
		}
	}
}
