package policy

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/label"
)

const (
	// LabelStack is Docker's label for the stack of a service.
	LabelStack = "com.docker.stack.namespace"

	maxRules   = 256 // of a service
	maxSources = 256 // of a rule
)

const (
	// SourceNodes stands for commands, proxies and containers on members.
	SourceNodes = "nodes"
	// SourceOutside says that a published port is meant to be open to everybody. Nodes need not know the word: they
	// limit a published port only by the addresses that its rules list, and managers refuse those beside this word.
	SourceOutside = "outside"
)

const (
	sourceAny     = "any"
	invitePrefix  = "invite:"
	servicePrefix = "service:" // before a full name, which is not looked up in the stack
)

var (
	serviceRE    = regexp.MustCompile(`^[a-z0-9*][a-z0-9*_-]*$`)
	invitationRE = regexp.MustCompile(`^[a-z0-9*][a-z0-9*_.@-]*$`)
)

// Ports are a range of TCP or UDP ports. The zero value stands for all ports of all protocols.
type Ports struct {
	Protocol    uint8 // encap.ProtocolTCP or encap.ProtocolUDP
	First, Last uint16
}

// ParsePorts parses "80", "8000-8099", "53/udp" or "all". A port without a protocol is TCP's.
func ParsePorts(text string) (Ports, error) {
	text = strings.ToLower(strings.TrimSpace(text))
	if text == "all" {
		return Ports{}, nil
	}
	numbers, protocol, hasProtocol := strings.Cut(text, "/")
	first, last, isRange := strings.Cut(numbers, "-")
	if !isRange {
		last = first
	}
	p := Ports{Protocol: encap.ProtocolTCP, First: parsePort(first), Last: parsePort(last)}
	if protocol == "udp" {
		p.Protocol = encap.ProtocolUDP
	}
	unknownProtocol := hasProtocol && protocol != "udp" && protocol != "tcp"
	if p.First == 0 || p.Last < p.First || unknownProtocol {
		return Ports{}, errors.New(`want a port from 1 to 65535, a range such as 8000-8099, each optionally with "/udp", or "all"`)
	}
	return p, nil
}

// parsePort returns 0 for anything but a port number.
func parsePort(text string) uint16 {
	n, err := strconv.ParseUint(text, 10, 16)
	if err != nil {
		return 0
	}
	return uint16(n)
}

// Contains reports whether p includes a port of a protocol.
func (p Ports) Contains(protocol uint8, port uint16) bool {
	return p == Ports{} || p.Protocol == protocol && p.First <= port && port <= p.Last
}

// String returns the form that ParsePorts reads.
func (p Ports) String() string {
	if p == (Ports{}) {
		return "all"
	}
	text := strconv.Itoa(int(p.First))
	if p.Last != p.First {
		text += "-" + strconv.Itoa(int(p.Last))
	}
	if p.Protocol == encap.ProtocolUDP {
		text += "/udp"
	}
	return text
}

// A Rule is one label: some ports, and the sources that may reach them.
type Rule struct {
	Key   string
	Ports Ports

	Any         bool
	Outside     bool     // see SourceOutside
	Nodes       bool     // commands, proxies and containers on members
	Services    []string // patterns in lower case, in which * stands for any text
	Invitations []string // likewise
	Prefixes    []netip.Prefix
}

// Sources returns the rule's sources as a label lists them.
func (r *Rule) Sources() []string {
	sources := slices.Clone(r.Services)
	for _, name := range r.Invitations {
		sources = append(sources, invitePrefix+name)
	}
	for _, prefix := range r.Prefixes {
		sources = append(sources, prefix.String())
	}
	if r.Nodes {
		sources = append(sources, SourceNodes)
	}
	if r.Outside {
		sources = append(sources, SourceOutside)
	}
	if r.Any {
		sources = append(sources, sourceAny)
	}
	return sources
}

// String returns the rule as a label, KEY=SOURCES.
func (r *Rule) String() string { return r.Key + "=" + strings.Join(r.Sources(), ",") }

// Enforced is like [Labels], but returns nil for an audited service.
func Enforced(all map[string]string) map[string]string {
	if label.Audit.Of(all) { // with an invalid value the rules stay enforced
		return nil
	}
	return Labels(all)
}

// Labels returns the labels that are meant as rules, valid or not. It returns nil without such labels.
func Labels(all map[string]string) (rules map[string]string) {
	for key, value := range all {
		if !isRuleKey(key) {
			continue
		}
		if rules == nil {
			rules = make(map[string]string)
		}
		rules[key] = value
	}
	return rules
}

// isRuleKey includes near misses: a typing error must not leave a service open.
func isRuleKey(key string) bool { return hasStem(key, strings.TrimSuffix(label.Allow.Key, ".")) }

func hasStem(key, stem string) bool {
	key = strings.TrimSpace(key)
	return len(key) >= len(stem) && strings.EqualFold(key[:len(stem)], stem)
}

// ParseRules returns the rules among a service's labels, sorted by key. The error names each invalid label,
// which allows nothing.
func ParseRules(labels map[string]string) (rules []Rule, err error) {
	labels = Labels(labels)
	if len(labels) > maxRules {
		return nil, fmt.Errorf("%d labels %s*: a service can have at most %d; use ranges of ports", len(labels), label.Allow, maxRules)
	}
	var errs []error
	for _, key := range slices.Sorted(maps.Keys(labels)) {
		r, err := parseRule(key, labels[key])
		if err != nil {
			errs = append(errs, fmt.Errorf("label %q: %w", key, err))
			continue
		}
		rules = append(rules, r)
	}
	return rules, errors.Join(errs...)
}

func parseRule(key, value string) (r Rule, err error) {
	ports, ok := strings.CutPrefix(strings.ToLower(strings.TrimSpace(key)), label.Allow.Key)
	if !ok {
		return r, fmt.Errorf("want %sPORT or %sall", label.Allow, label.Allow)
	}
	r.Key = strings.TrimSpace(key)
	if r.Ports, err = ParsePorts(ports); err != nil {
		return r, fmt.Errorf("after %q: %w", label.Allow, err)
	}
	sources := splitList(value)
	if len(sources) > maxSources {
		return r, fmt.Errorf("%d sources: a rule can have at most %d; use * in names", len(sources), maxSources)
	}
	for _, source := range sources {
		if err := r.addSource(strings.ToLower(source)); err != nil {
			return r, fmt.Errorf("source %q: %w", source, err)
		}
	}
	return r, nil
}

// splitList returns the entries of a label's value.
func splitList(value string) []string {
	return strings.FieldsFunc(value, func(c rune) bool { return c == ',' || unicode.IsSpace(c) })
}

func (r *Rule) addSource(source string) error {
	invitation, isInvitation := strings.CutPrefix(source, invitePrefix)
	switch {
	case source == sourceAny:
		r.Any = true
	case source == SourceOutside:
		r.Outside = true
	case source == SourceNodes:
		r.Nodes = true
	case isInvitation && invitationRE.MatchString(invitation):
		r.Invitations = append(r.Invitations, invitation)
	case serviceRE.MatchString(strings.TrimPrefix(source, servicePrefix)):
		r.Services = append(r.Services, source)
	default:
		return r.addPrefix(source)
	}
	return nil
}

func (r *Rule) addPrefix(source string) error {
	prefix, ok := parsePrefix(source)
	if !ok {
		return fmt.Errorf("want the name of a service, %sNAME, %s, %s, or addresses such as 10.0.1.0/28", invitePrefix, SourceNodes, sourceAny)
	}
	r.Prefixes = append(r.Prefixes, prefix)
	return nil
}

// parsePrefix parses an address or a range.
func parsePrefix(text string) (prefix netip.Prefix, ok bool) {
	if addr, err := netip.ParseAddr(text); err == nil {
		text += "/" + strconv.Itoa(addr.BitLen())
	}
	prefix, err := netip.ParsePrefix(text)
	if mapped := prefix.Masked().Addr(); mapped.Is4In6() { // as the logs of some servers write IPv4 clients
		prefix = netip.PrefixFrom(mapped.Unmap(), prefix.Bits()-96)
	}
	return prefix.Masked(), err == nil
}

// matches reports whether a name in lower case fits a pattern. Patterns have no special character but *.
func matches(pattern, name string) bool {
	ok, _ := path.Match(pattern, name) // it fails only for other characters
	return ok
}
