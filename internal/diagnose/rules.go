package diagnose

import (
	"cmp"
	"fmt"
	"net/netip"
	"strings"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/label"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/policy"
)

// ProtocolOf returns the number in the IP header for "tcp" or "udp".
func ProtocolOf(name string) uint8 {
	if name == "udp" {
		return encap.ProtocolUDP
	}
	return encap.ProtocolTCP
}

// explainUnlisted adds a step if the source's list of allowed hosts lacks the destination.
func (e *explainer) explainUnlisted() {
	if e.Unlisted == nil {
		return
	}
	host := directory.CanonicalName(e.req.Host)
	lacking := e.Unlisted.Lacking
	if len(lacking) == 0 {
		lacking = []policy.Need{{Host: host, Protocol: ProtocolOf(e.req.Protocol), Port: e.req.Port}}
	}
	text := fmt.Sprintf("the allowed hosts of %s (%s) lack %s at port %s", e.sourceName(), label.Egress, lacking[0].Host, e.port())
	remedy := e.howToList(policy.EntriesFor(lacking))
	_, notAddress := netip.ParseAddr(lacking[0].Host)
	switch {
	case lacking[0].Private:
		text += " (no wildcard allows its private address)"
	case notAddress == nil && !e.isAddress():
		text += " (the task dials this address of " + host + " without a lookup that its node has seen)"
		remedy = "Restart the task, or list the address. " + remedy
	}
	if e.Unlisted.Audited {
		e.warn(types.StepRules, text+"; the connection passes only because the allowlist is in audit mode", remedy)
	} else {
		e.fail(types.StepRules, text, remedy)
	}
}

// howToList returns the remedy for some results of [policy.HostEntry], or "" if there are none.
func (e *explainer) howToList(entries []string) string {
	const maxCommand = maxText - 200
	short := strings.Join(policy.Shorten(entries), ",")
	switch {
	case len(entries) == 0:
		return ""
	case e.source.Service == "":
		return fmt.Sprintf("Start it again with %s in its label %s, or in its --egress", short, label.Egress)
	}
	command := e.Unlisted.CommandToAllowHosts(e.source.Service, entries)
	if len(command) > maxCommand {
		return fmt.Sprintf("Add %s to the service's label %s", short, label.Egress)
	}
	var service *policy.Service
	if e.view.Policy != nil {
		service = e.view.Policy.Named(e.source.Service)
	}
	return service.HowToRun(command)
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
			text := fmt.Sprintf("service %s would deny port %s for %s without its label %s", e.serviceOf(a), e.port(), e.ruleSource(), label.Audit)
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
