package fault

import (
	"cmp"
	"fmt"
	"net/netip"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/packet/ip6"
)

const (
	// maxTargets limits the members of a group.
	maxTargets = 64
	// maxName limits a name, in bytes. The limit is not part of the regular expression, which would be slow to compile at each start.
	maxName = 255
)

var (
	portRE = regexp.MustCompile(`^(\[.*\]|[^:]*):([0-9]{1,5})(?:/(tcp|udp))?$`)
	nameRE = regexp.MustCompile(`^/?([a-z0-9*][a-z0-9*_.-]*)$`)
	// hostRE matches a name with a dot whose last label begins with a letter: not db, db.1 or db.*.
	hostRE = regexp.MustCompile(`(\.[a-z][a-z0-9-]*|[a-z0-9]\.)$`)
	// taskRE matches SERVICE.SLOT.ID. In a global service the ID of the node takes the slot's place.
	taskRE = regexp.MustCompile(`^(([^.]+)\.[^.]+)\.[0-9a-z]{25}$`)
)

// An End is one of the two ends of a fault: a group of one or more targets.
type End []Target

// A Target is one member of an end.
type Target struct {
	// Pattern is a name or an address in lower case. In a name, * stands for any text.
	Pattern string
	// Stack is a stack or a project of Compose whose services also match without its prefix. It may be empty.
	Stack string
	// IsHost is set for a host outside. Prefixes are then its addresses.
	IsHost   bool
	Prefixes []netip.Prefix
	port     uint16 // 0: any
	protocol uint8  // 0: TCP and UDP
}

// ParseEnd reads targets with commas between them. Each is a name, an address or a subnet, and may be followed by
// :PORT, :PORT/tcp or :PORT/udp.
func ParseEnd(text string) (End, error) {
	if n := strings.Count(text, ",") + 1; n > maxTargets {
		return nil, fmt.Errorf("invalid end with %d members: want at most %d, or a pattern with *", n, maxTargets)
	}
	var e End
	for member := range strings.SplitSeq(text, ",") {
		t, err := parseTarget(strings.ToLower(strings.TrimSpace(member)))
		if err != nil {
			return nil, fmt.Errorf("invalid end %.80q: %w", text, err)
		}
		e = append(e, t)
	}
	return e, nil
}

func parseTarget(text string) (t Target, err error) {
	if parts := portRE.FindStringSubmatch(text); parts != nil {
		port, err := strconv.ParseUint(parts[2], 10, 16)
		if err != nil || port == 0 {
			return t, fmt.Errorf("want a port from 1 to 65535, not %s", parts[2])
		}
		text, t.port = parts[1], uint16(port)
		t.protocol = map[string]uint8{"tcp": encap.ProtocolTCP, "udp": encap.ProtocolUDP}[parts[3]]
	}
	if prefix, ok := parsePrefix(strings.Trim(text, "[]")); ok {
		t.Pattern, t.IsHost, t.Prefixes = text, true, []netip.Prefix{prefix}
		if prefix.Addr().IsLoopback() {
			return t, fmt.Errorf("packets to %s stay inside their task: name the service behind that port", text)
		}
		return t, nil
	}
	parts := nameRE.FindStringSubmatch(text)
	if parts == nil || len(parts[1]) > maxName {
		return t, fmt.Errorf("want a service, task, command, container or host, such as db, db.1, 'db.*', db:5432, n1,n2 or example.com:443, not %.80q", text)
	}
	t.Pattern = parts[1]
	return t, nil
}

// parsePrefix reads an address or a subnet.
func parsePrefix(text string) (netip.Prefix, bool) {
	if addr, err := netip.ParseAddr(text); err == nil {
		addr = addr.Unmap()
		return netip.PrefixFrom(addr, addr.BitLen()), true
	}
	prefix, err := netip.ParsePrefix(text)
	return prefix.Masked(), err == nil
}

// Names are the names by which an end can match a task, command or container, in lower case.
type Names struct {
	full    string // with a task's ID, whose random letters must not match a pattern with *
	short   string // without the task's ID
	service string // may be empty
}

// NamesOf returns the names of an endpoint or container. service may be empty: the name of a task includes it.
func NamesOf(name, service string) Names {
	n := Names{full: strings.ToLower(name), service: strings.ToLower(service)}
	n.short = n.full
	if parts := taskRE.FindStringSubmatch(n.full); parts != nil {
		n.short, n.service = parts[1], parts[2]
	}
	return n
}

// ServiceAt returns the name of an endpoint's swarm service or Compose service, or "".
func ServiceAt(ep *directory.Endpoint) string {
	return cmp.Or(ep.ServiceName, directory.ComposeServiceAt(ep).Name())
}

// Matches reports whether the end matches the task, command or container with the names n.
func (e End) Matches(n Names) bool {
	return slices.ContainsFunc(e, func(t Target) bool { return t.Matches(n) })
}

// matching returns the targets that match the names n.
func (e End) matching(n Names) End {
	return slices.DeleteFunc(slices.Clone(e), func(t Target) bool { return !t.Matches(n) })
}

// HasHost reports whether a target is a host outside.
func (e End) HasHost() bool {
	return slices.ContainsFunc(e, func(t Target) bool { return t.IsHost })
}

// Matches reports whether the target matches the task, command or container with the names n.
func (t Target) Matches(n Names) bool {
	if t.IsHost {
		return false
	}
	if n.match(t.Pattern) {
		return true
	}
	return t.Stack != "" && n.service != "" && n.match(strings.ToLower(t.Stack)+"_"+t.Pattern)
}

func (n Names) match(pattern string) bool {
	byName, _ := path.Match(pattern, n.short) // names have no special character but *
	byService, _ := path.Match(pattern, n.service)
	if byName || pattern == n.full {
		return true
	}
	return byService && n.service != ""
}

// IsPattern reports whether the target has a *, and so may match further tasks at any time.
func (t Target) IsPattern() bool { return strings.Contains(t.Pattern, "*") }

// MayBeHost reports whether the target's name has the form of an outside host's name.
func (t Target) MayBeHost() bool { return hostRE.MatchString(t.Pattern) }

// MatchesHost reports whether the target matches a DNS name. name must not end in a dot.
func (t Target) MatchesHost(name string) bool {
	matches, _ := path.Match(strings.TrimSuffix(t.Pattern, "."), name) // an address in brackets matches no name
	return matches
}

// hasAddr reports whether an outside address belongs to the target, also by the lookups of sandbox, which may be nil.
func (t Target) hasAddr(addr netip.Addr, sandbox Sandbox) bool {
	if !t.IsHost {
		return false
	}
	embedded := ip6.Embedded(addr)
	if slices.ContainsFunc(t.Prefixes, func(p netip.Prefix) bool { return p.Contains(addr) || p.Contains(embedded) }) {
		return true
	}
	return sandbox != nil && sandbox.LookedUp(addr, t.MatchesHost)
}

// hasPort reports whether a packet with this port at the target belongs to the fault. port is 0 if the packet has none.
func (t Target) hasPort(protocol uint8, port uint16) bool {
	return cmp.Or(t.protocol, protocol) == protocol && cmp.Or(t.port, port) == port
}
