package policy

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/ovnd/ovnd/encap"
)

const (
	// LabelEgress lists the hosts outside that a service or a container may reach, as for [ParseHosts].
	LabelEgress = "ovnd.egress"
	// Audit stands in place of a command's list. It allows all hosts.
	Audit = "audit"
	// MaxUnlisted limits the entries that a node reports as missing in a command's list.
	MaxUnlisted = 4096
)

// An Egress says which hosts outside a task may reach. The zero value allows all.
type Egress struct {
	Limited bool   `json:",omitempty"`
	Hosts   string `json:",omitempty"` // as the user wrote them
	Audited bool   `json:",omitempty"` // the list is on trial, and lets everything pass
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

// EgressOfService returns what a service's labels allow.
func EgressOfService(labels map[string]string) Egress {
	e := EgressOfContainer(labels)
	audited, _ := IsAudited(labels) // an invalid value leaves the list on
	e.Audited = e.Limited && audited
	return e
}

// EgressOfContainer returns what a container's labels allow. A mistyped key allows nothing.
func EgressOfContainer(labels map[string]string) (e Egress) {
	for _, key := range egressKeys(labels) {
		e.Limited = true
		if isEgressLabel(key) {
			e.Hosts = labels[key]
		}
	}
	return e
}

// CheckEgress returns an error unless the labels have a valid list of hosts, or none.
func CheckEgress(labels map[string]string) error {
	for i, key := range egressKeys(labels) {
		if i > 0 || !isEgressLabel(key) {
			return fmt.Errorf("label %q: want one label %s for all hosts and ports, as in %[2]s=example.com,example.org:22", key, LabelEgress)
		}
		if _, err := ParseHosts(labels[key]); err != nil {
			return fmt.Errorf("label %s: %w", LabelEgress, err)
		}
	}
	return nil
}

// egressKeys returns the sorted keys that are meant as [LabelEgress].
func egressKeys(labels map[string]string) (keys []string) {
	for key := range labels {
		if hasStem(key, LabelEgress) {
			keys = append(keys, key)
		}
	}
	slices.Sort(keys)
	return keys
}

func isEgressLabel(key string) bool { return strings.EqualFold(strings.TrimSpace(key), LabelEgress) }

// Entries returns the entries of the list, as the user wrote them.
func (e Egress) Entries() []string { return splitList(e.Hosts) }

// HostEntry returns the entry for one port of a name or an address, always with that port. Protocol 0 stands for a
// DNS question, whose entry has none. ok is false if no list can have the host.
func HostEntry(host string, protocol uint8, port uint16) (entry string, ok bool) {
	addr, err := netip.ParseAddr(host)
	switch {
	case err != nil && !IsHostName(host), addr.Zone() != "":
		return "", false
	case protocol == 0:
		_, notPorts := ParsePorts(host)
		return host, !addr.IsValid() && notPorts != nil && !strings.HasSuffix(host, ".arpa") // programs do without reverse names
	case addr.Is6():
		host = "[" + host + "]"
	}
	var ports Ports // a ping needs all
	if protocol == encap.ProtocolTCP || protocol == encap.ProtocolUDP {
		ports = Ports{Protocol: protocol, First: port, Last: port}
	}
	entry = host + ":" + ports.String()
	_, err = ParseHosts(entry)
	return entry, err == nil
}

// Shorten returns the shortest sorted list for some results of [HostEntry]. A name that was only looked up gets the
// default port.
func Shorten(entries []string) []string {
	list := make(map[string]bool)
	for _, entry := range entries {
		list[entry] = true
	}
	for _, entry := range entries {
		if i := strings.LastIndexByte(entry, ':'); i >= 0 {
			delete(list, entry[:i])
		}
	}
	short := make([]string, 0, len(list))
	for entry := range list {
		if host := strings.TrimSuffix(entry, ":"+defaultPorts.String()); host != Audit {
			entry = host
		} else {
			entry = Audit + ":" + defaultPorts.String()
		}
		short = append(short, entry)
	}
	slices.Sort(short)
	return short
}

// hostsOf returns the service's list, or nil if it has none.
func hostsOf(s *service) *Hosts {
	if s == nil || s.Egress == nil || !s.Egress.Limited {
		return nil
	}
	s.hostsOnce.Do(func() { s.hosts, _ = ParseHosts(s.Egress.Hosts) }) // an invalid entry allows nothing
	return s.hosts
}

// DeniesHost reports whether a service has a list, enforced or audited, that lacks a destination as for [Hosts.Allows].
func (p *Policy) DeniesHost(service, host string, protocol uint8, port uint16) bool {
	hosts := hostsOf(p.byName[strings.ToLower(service)])
	return hosts != nil && !hosts.Allows(host, protocol, port)
}

// WouldDenyHost is like [Policy.DeniesHost] for a service whose list is audited.
func (p *Policy) WouldDenyHost(service, host string, protocol uint8, port uint16) bool {
	return p.DeniesHost(service, host, protocol, port) && p.byName[strings.ToLower(service)].Egress.Audited
}

// CommandToAllowHost returns the command that adds a result of [HostEntry] to the list of a service.
func (e Egress) CommandToAllowHost(service, entry string) string {
	entries := slices.Concat(e.Entries(), Shorten([]string{entry}))
	return fmt.Sprintf("ovnd service update --label-add '%s=%s' %s", LabelEgress, strings.Join(entries, ","), service)
}

// egressLosses describes a change that opens the way out of a service, or removes entries.
func egressLosses(name string, before, after *Egress) []string {
	switch {
	case before == nil, after == nil, !before.Enforced():
		return nil
	case !after.Limited:
		return []string{fmt.Sprintf("service %s loses its label %s and reaches all hosts outside", name, LabelEgress)}
	case after.Audited:
		return []string{fmt.Sprintf("service %s reaches all hosts outside, because the label %s turns its label %s off", name, LabelAudit, LabelEgress)}
	}
	kept := make(map[string]bool)
	for _, entry := range after.Entries() {
		kept[strings.ToLower(entry)] = true
	}
	lost := slices.DeleteFunc(before.Entries(), func(entry string) bool { return kept[strings.ToLower(entry)] })
	if len(lost) == 0 {
		return nil
	}
	return []string{fmt.Sprintf("label %s of service %s no longer lists %.1000s", LabelEgress, name, strings.Join(lost, ", "))}
}
