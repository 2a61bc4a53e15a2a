package diagnose

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/model/policy"
)

// ProtocolOf returns the number in the IP header for "tcp" or "udp".
func ProtocolOf(name string) uint8 {
	if name == "udp" {
		return encap.ProtocolUDP
	}
	return encap.ProtocolTCP
}

func (e *explainer) explainRules() {
	for _, a := range e.attemptsAndVIP() {
		if a.Outcome == Denied {
			cause, remedy, _ := strings.Cut(a.Detail, ": ")
			e.fail(types.StepRules, cause, cmp.Or(e.howToAllow(a), capitalize(remedy)))
			return
		}
	}
	for _, a := range e.Attempts {
		if p := e.view.Policy; p != nil && p.WouldDeny(e.serviceOf(a), e.ruleSource(), ProtocolOf(e.req.Protocol), e.req.Port) {
			text := fmt.Sprintf("service %s would deny port %s for %s without its label %s", e.serviceOf(a), e.port(), e.ruleSource(), policy.LabelAudit)
			e.warn(types.StepRules, text, e.howToAllow(a))
			return
		}
	}
	e.ok(types.StepRules, "no rule forbids port "+e.port())
}

// howToAllow returns the command that allows an attempt, or "".
func (e *explainer) howToAllow(a Attempt) string {
	if e.view.Policy == nil {
		return ""
	}
	return e.view.Policy.HowToAllow(e.serviceOf(a), e.ruleSource(), ProtocolOf(e.req.Protocol), e.req.Port)
}

// serviceOf returns the name of an attempt's service, or "". A task's name begins with it.
func (e *explainer) serviceOf(a Attempt) string {
	if service, _, isTask := strings.Cut(a.Name, "."); isTask && e.Service == "" {
		return service
	}
	return e.Service
}

// ruleSource returns how a rule would list the source.
func (e *explainer) ruleSource() string {
	if e.source.Service == "" {
		return policy.SourceNodes
	}
	return policy.SourceOfService(e.source.Service)
}
