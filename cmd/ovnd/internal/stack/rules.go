package stack

import (
	"slices"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/stackfile"
	"github.com/ovnd/ovnd/internal/policy"
)

// ruleWarnings filters a manager's warnings. It warns of rules that name services which do not exist, and some of
// these are only later in the start order.
type ruleWarnings struct {
	services map[string]*policy.Service // the stack's, by name
}

func newRuleWarnings(s *stackfile.Stack) ruleWarnings {
	w := ruleWarnings{services: make(map[string]*policy.Service)}
	for _, service := range s.Services {
		w.services[service.Spec.Name] = policy.NewService(service.Spec.Name, service.Spec.Labels)
	}
	return w
}

// filter returns the warnings about a service that hold also when the whole stack is deployed.
func (w ruleWarnings) filter(name string, warnings []string) []string {
	alone := policy.New(policy.State{}).Warnings(w.services[name], nil)
	inStack := policy.New(policy.State{Services: w.services}).Warnings(w.services[name], nil)
	return slices.DeleteFunc(warnings, func(text string) bool { return slices.Contains(alone, text) && !slices.Contains(inStack, text) })
}
