package policy

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/ovnd/ovnd/internal/label"
)

// Losses returns one sentence for each rule and each allowed host that an update of a service removes or narrows.
func Losses(before, after *Service) []string {
	return append(ruleLosses(before, after), egressLosses(after.Name, before.Egress, after.Egress)...)
}

func ruleLosses(before, after *Service) (texts []string) {
	old, _ := ParseRules(before.Labels) // an invalid rule has allowed nothing
	now, _ := ParseRules(after.Rules())
	switch {
	case len(before.Labels) == 0:
		return nil
	case len(after.Rules()) == 0:
		return []string{fmt.Sprintf("service %s loses its last rule and is open to everybody on its networks; it had %s", after.Name, labelList(old))}
	case len(after.Labels) == 0:
		texts = append(texts, fmt.Sprintf("service %s is open to everybody on its networks, because the label %s turns its rules off", after.Name, label.Audit))
	}
	for _, r := range old {
		lost := slices.DeleteFunc(r.Sources(), func(source string) bool { return keeps(now, r.Ports, source) })
		stays := slices.ContainsFunc(now, func(other Rule) bool { return other.Ports == r.Ports })
		switch {
		case len(lost) == 0:
		case stays:
			texts = append(texts, fmt.Sprintf("rule %s of service %s no longer lists %s", r.Key, after.Name, strings.Join(lost, ", ")))
		default:
			texts = append(texts, fmt.Sprintf("service %s loses the rule %s, which let in %s", after.Name, r.Key, strings.Join(lost, ", ")))
		}
	}
	return texts
}

// labelList returns rules as a user would write them.
func labelList(rules []Rule) string {
	labels := make([]string, len(rules))
	for i, r := range rules {
		labels[i] = r.String()
	}
	return strings.Join(labels, " ")
}

// keeps reports whether one of rules lists source, or a wider source, for the whole range ports.
func keeps(rules []Rule, ports Ports, source string) bool {
	prefix, _ := netip.ParsePrefix(source) // the prefix is invalid if source is a name
	isWider := func(other netip.Prefix) bool { return includes(other, prefix) }
	return slices.ContainsFunc(rules, func(r Rule) bool {
		covers := r.Ports.Contains(ports.Protocol, ports.First) && r.Ports.Contains(ports.Protocol, ports.Last)
		lists := r.Any || slices.Contains(r.Sources(), source) || slices.ContainsFunc(r.Prefixes, isWider)
		return covers && lists
	})
}
