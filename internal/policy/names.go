package policy

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/ovnd/ovnd/internal/label"
)

// This file applies rules to sources that are given by name, for the flow log and "ovnd check". A source is a service's
// full name, "nodes", "invite:NAME" or an address, as [SourceOfService] and the flow log write it.

// SourceOfService returns the source for a service's tasks.
func SourceOfService(name string) string {
	if slices.Contains([]string{sourceAny, SourceNodes, SourceOutside}, strings.ToLower(name)) {
		return servicePrefix + name
	}
	return name
}

// Named returns the service of the swarm with a full name, or nil.
func (p *Policy) Named(name string) *Service {
	if s := p.byName[strings.ToLower(name)]; s != nil && !s.removed {
		return s.Service
	}
	return nil
}

// ShortName returns the service's name in its stack file.
func (s *Service) ShortName() string { return strings.TrimPrefix(s.Name, s.Stack+"_") }

// FullNames returns the sorted full names of the services whose name in their stack file is short.
func (p *Policy) FullNames(short string) (names []string) {
	for _, s := range p.services {
		if !s.removed && strings.EqualFold(s.ShortName(), short) {
			names = append(names, s.Name)
		}
	}
	slices.Sort(names)
	return names
}

// Spell returns the shortest text that names a source unambiguously in the rules of a stack.
func (p *Policy) Spell(stack, source string) string {
	var r Rule
	if r.addSource(strings.ToLower(source)) != nil || len(r.Services) == 0 {
		return source
	}
	name := strings.TrimPrefix(source, servicePrefix)
	if s := p.Named(name); s != nil && stack != "" && s.Stack == stack {
		short := s.ShortName()
		if short != name && serviceRE.MatchString(strings.ToLower(short)) && SourceOfService(short) == short {
			return short
		}
	}
	if len(p.ownServices(stack, strings.ToLower(name))) > 0 {
		return servicePrefix + name
	}
	return source
}

// WouldDeny reports whether a service is audited, and its rules would deny a source. Port 0 stands for many ports:
// any rule for a range of them counts.
func (p *Policy) WouldDeny(service, source string, protocol uint8, port uint16) bool {
	s := p.byName[strings.ToLower(service)]
	return s != nil && len(s.Audited) > 0 && p.Denies(service, source, protocol, port)
}

// Denies is like [Policy.WouldDeny], but also works for a service whose rules are enforced.
func (p *Policy) Denies(service, source string, protocol uint8, port uint16) bool {
	s := p.byName[strings.ToLower(service)]
	source = strings.ToLower(source)
	if s == nil || len(p.rulesOf(s)) == 0 || source == SourceOfService(s.name) {
		return false
	}
	return !slices.ContainsFunc(p.rulesOf(s), func(r rule) bool {
		isRange := r.Ports.Protocol == protocol && r.Ports.First < r.Ports.Last
		forMany := port == 0 && isRange
		applies := forMany || r.Ports.Contains(protocol, port)
		return applies && p.lists(s, &r, source)
	})
}

// lists reports whether rule r of service s lists source, which must be in lower case.
func (p *Policy) lists(s *service, r *rule, source string) bool {
	if r.Any || p.hasAddressIn(source, r.Prefixes) {
		return true
	}
	if source == SourceNodes {
		return r.Nodes
	}
	if invitation, ok := strings.CutPrefix(source, invitePrefix); ok {
		return slices.ContainsFunc(r.Invitations, func(pattern string) bool { return matches(pattern, invitation) })
	}
	name := strings.TrimPrefix(source, servicePrefix)
	if client := p.byName[name]; client != nil {
		return r.services[client.id]
	}
	return slices.ContainsFunc(r.Services, func(pattern string) bool { // the service no longer exists, which is common for jobs
		return matches(strings.TrimPrefix(pattern, servicePrefix), name) || matches(strings.ToLower(s.Stack)+"_"+pattern, name)
	})
}

// hasAddressIn reports whether source is an address within prefixes, or names a source that has such an address now.
func (p *Policy) hasAddressIn(source string, prefixes []netip.Prefix) bool {
	addr, _ := netip.ParseAddr(source) // no range contains the zero value
	for _, prefix := range prefixes {
		if prefix.Contains(addr) {
			return true
		}
		for at, src := range p.sources {
			if prefix.Contains(at.addr) && strings.EqualFold(p.nameOf(src, at.addr), source) {
				return true
			}
		}
	}
	return false
}

// HowToAllow returns a sentence with [Policy.CommandToAllow], or "" if there is no such service.
func (p *Policy) HowToAllow(service, source string, protocol uint8, port uint16) string {
	s := p.byName[strings.ToLower(service)]
	if s == nil {
		return ""
	}
	return s.HowToRun(p.CommandToAllow(service, source, protocol, port))
}

// HowToRun returns a sentence with a command that sets a label of the service. s may be nil.
func (s *Service) HowToRun(command string) string {
	text := "Run: " + command
	if s != nil && s.Stack != "" {
		text = "Put this label into the file of stack " + s.Stack + " too, or a deploy may undo the change. " + text
	}
	return text
}

// CommandToAllow returns the command that lets a source reach one port of a service, and keeps the port's
// other sources. It returns "" if there is no such service.
func (p *Policy) CommandToAllow(service, source string, protocol uint8, port uint16) string {
	s := p.byName[strings.ToLower(service)]
	if s == nil {
		return ""
	}
	ports := Ports{Protocol: protocol, First: port, Last: port}
	key, sources := label.Allow.Key+ports.String(), []string(nil)
	for _, r := range p.rulesOf(s) {
		if r.Ports == ports {
			key, sources = r.Key, r.Sources()
		}
	}
	return fmt.Sprintf("ovnd service update --label-add '%s=%s' %s", key, strings.Join(append(sources, p.Spell(s.Stack, source)), ","), s.Name)
}
