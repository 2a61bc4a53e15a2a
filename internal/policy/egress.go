package policy

import (
	"fmt"
	"slices"
	"strings"

	"github.com/ovnd/ovnd/internal/label"
)

const (
	// EngineLabelEgress is "true" on nodes that enforce allowlists. Stored services have a constraint on it.
	EngineLabelEgress = "ovnd.egress"
	// EngineLabelIPv6 is "true" on all of ovnd's nodes. Only 0.12 reads it.
	EngineLabelIPv6 = "ovnd.ipv6-label"
	// EngineLabelAnyPublic is "true" on nodes that can read the entry *. Stored services have a constraint on it.
	EngineLabelAnyPublic = "ovnd.egress-any"
	// Audit is the value of --egress that asks for an audit instead of a list. It allows all hosts.
	Audit = "audit"
	// MaxUnlisted limits the entries that a node reports as missing in a task's list.
	MaxUnlisted = 4096
)

// An Egress says which hosts outside a task may reach. The zero value allows all.
type Egress struct {
	Limited bool   `json:",omitempty"`
	Hosts   string `json:",omitempty"` // as the user wrote them
	Audited bool   `json:",omitempty"` // audit mode: violations are reported, but everything passes
}

// Enforced reports whether hosts that are not listed are denied.
func (e Egress) Enforced() bool { return e.Limited && !e.Audited }

// ParseEgress returns the egress for the value of --egress.
func ParseEgress(option string) (Egress, error) {
	if strings.EqualFold(strings.TrimSpace(option), Audit) {
		return Egress{Limited: true, Audited: true}, nil
	}
	if _, err := ParseHosts(option); err != nil {
		return Egress{}, fmt.Errorf("--egress: %w", err)
	}
	return Egress{Limited: true, Hosts: option}, nil
}

// EgressOf returns the outside hosts that the labels of a service or a container allow. A mistyped key allows nothing.
func EgressOf(labels map[string]string) (e Egress) {
	for _, key := range egressKeys(labels) {
		e.Limited = true
		if isEgressLabel(key) {
			e.Hosts = labels[key]
		}
	}
	e.Audited = e.Limited && label.Audit.Of(labels)
	return e
}

// CheckEgress returns an error unless the labels have a valid list of hosts, or none.
func CheckEgress(labels map[string]string) error {
	for i, key := range egressKeys(labels) {
		if i > 0 || !isEgressLabel(key) {
			return fmt.Errorf("label %q: want one label %s for all hosts and ports, as in %[2]s=example.com,example.org:22", key, label.Egress)
		}
		if _, err := ParseHosts(labels[key]); err != nil {
			return fmt.Errorf("label %s: %w", label.Egress, err)
		}
	}
	return nil
}

// egressKeys returns the sorted keys that are meant as [label.Egress].
func egressKeys(labels map[string]string) (keys []string) {
	for key := range labels {
		if hasStem(key, label.Egress.Key) {
			keys = append(keys, key)
		}
	}
	slices.Sort(keys)
	return keys
}

func isEgressLabel(key string) bool {
	return strings.EqualFold(strings.TrimSpace(key), label.Egress.Key)
}

// Entries returns the entries of the list, as the user wrote them.
func (e Egress) Entries() []string { return splitList(e.Hosts) }

// HasAnyPublic reports whether the list has the entry *.
func (e Egress) HasAnyPublic() bool {
	return slices.ContainsFunc(e.Entries(), func(entry string) bool {
		host, _, _ := cutPorts(entry) // an invalid entry has no host
		return host == anyPublic
	})
}

// Parsed returns the valid entries of the list, or nil if there is no list.
func (e Egress) Parsed() *Hosts {
	if !e.Limited {
		return nil
	}
	hosts, _ := ParseHosts(e.Hosts) // an invalid entry allows nothing
	return hosts
}

// HostsOf returns the list of a service, or nil if it has none or is unknown.
func (p *Policy) HostsOf(service string) (hosts *Hosts, audited bool) {
	s := p.byName[strings.ToLower(service)]
	if s == nil || s.Egress == nil {
		return nil, false
	}
	s.hostsOnce.Do(func() { s.hosts = s.Egress.Parsed() })
	return s.hosts, s.Egress.Audited
}

// CommandToAllowHosts returns the command that adds entries to a service's list. missing has results of [HostEntry].
func (e Egress) CommandToAllowHosts(service string, missing []string) string {
	entries := slices.Concat(e.Entries(), Shorten(missing))
	return fmt.Sprintf("ovnd service update --label-add '%s=%s' %s", label.Egress, strings.Join(entries, ","), service)
}

// egressLosses describes a change that lets a service reach all outside hosts, or that removes entries from its list.
func egressLosses(name string, before, after *Egress) []string {
	switch {
	case before == nil, after == nil, !before.Enforced():
		return nil
	case !after.Limited:
		return []string{fmt.Sprintf("service %s loses its label %s and reaches all hosts outside", name, label.Egress)}
	case after.Audited:
		return []string{fmt.Sprintf("service %s reaches all hosts outside, because the label %s turns its label %s off", name, label.Audit, label.Egress)}
	}
	kept := make(map[string]bool)
	for _, entry := range after.Entries() {
		kept[strings.ToLower(entry)] = true
	}
	lost := slices.DeleteFunc(before.Entries(), func(entry string) bool { return kept[strings.ToLower(entry)] })
	if len(lost) == 0 {
		return nil
	}
	return []string{fmt.Sprintf("label %s of service %s no longer lists %.1000s", label.Egress, name, strings.Join(lost, ", "))}
}
