package policy

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"golang.org/x/net/idna"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/host/subnets"
	"github.com/ovnd/ovnd/internal/label"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/packet/ip6"
)

const (
	// maxHosts limits the entries of a list of hosts.
	maxHosts = 10_000
	// Limits of a DNS name and of its labels, in bytes (RFC 1035 §2.3.4).
	maxLabelLen = 63
	// maxHostErrors limits the invalid entries that an error names.
	maxHostErrors = 8

	wildcardPrefix = "*."
	// anyPublic is the entry for all public hosts.
	anyPublic = "*"
)

// defaultPorts apply to an entry that names no port.
var defaultPorts = Ports{Protocol: encap.ProtocolTCP, First: 443, Last: 443}

// Hosts is a list of allowed hosts, indexed: a decision does not take longer with more entries. It never changes.
// Its methods take names in lower case and without the final dot.
type Hosts struct {
	public   []Ports // of the entries *
	names    map[string][]Ports
	domains  map[string][]Ports // of the entries *.NAME
	prefixes map[netip.Prefix][]Ports
	lengths  []int // of the prefixes
}

// ParseHosts parses entries with commas or white space between them. Each is NAME, *.NAME, *, an address or a
// range, and may end in ":" and ports as for [ParsePorts]. After an error the result has the valid entries.
func ParseHosts(text string) (*Hosts, error) {
	h := &Hosts{names: make(map[string][]Ports), domains: make(map[string][]Ports), prefixes: make(map[netip.Prefix][]Ports)}
	entries := splitList(text)
	switch {
	case len(entries) > maxHosts:
		return h, fmt.Errorf("%d entries: a list can have at most %d; use *.NAME and ranges of addresses", len(entries), maxHosts)
	case len(entries) == 1 && strings.EqualFold(entries[0], Audit):
		return h, fmt.Errorf("%q is not a host: to audit a service's allowlist, add the label %s=true", entries[0], label.Audit)
	}
	var errs []error
	for _, entry := range entries {
		if err := h.add(strings.ToLower(entry)); err != nil && len(errs) < maxHostErrors {
			errs = append(errs, fmt.Errorf("entry %.300q: %w", entry, err))
		}
	}
	return h, errors.Join(errs...)
}

func (h *Hosts) add(entry string) error {
	if strings.Contains(entry, "://") {
		return errors.New("want a host and not a URL, such as example.com or example.com:80")
	}
	host, ports, err := cutPorts(entry)
	if err != nil {
		return err
	}
	if host == anyPublic {
		h.public = append(h.public, ports)
		return nil
	}
	if prefix, ok := parsePrefix(host); ok {
		h.prefixes[prefix] = append(h.prefixes[prefix], ports)
		if !slices.Contains(h.lengths, prefix.Bits()) {
			h.lengths = append(h.lengths, prefix.Bits())
		}
		return nil
	}
	name, isWildcard := strings.CutPrefix(host, wildcardPrefix)
	if name, err = parseHostName(name); err != nil {
		return err
	}
	if isWildcard {
		h.domains[name] = append(h.domains[name], ports)
	} else {
		h.names[name] = append(h.names[name], ports)
	}
	return nil
}

// cutPorts splits an entry. An IPv6 address needs brackets before ports, and a range may have them.
func cutPorts(entry string) (host string, ports Ports, err error) {
	i := strings.LastIndexByte(entry, ':')
	if _, isAddress := parsePrefix(withoutBrackets(entry)); i < 0 || isAddress && !strings.Contains(entry, "]:") {
		return withoutBrackets(entry), defaultPorts, nil
	}
	if ports, err = ParsePorts(entry[i+1:]); err != nil {
		return "", ports, fmt.Errorf(`after ":": %w`, err)
	}
	return withoutBrackets(entry[:i]), ports, nil
}

func withoutBrackets(host string) string {
	if inside, ok := strings.CutPrefix(host, "["); ok && strings.Contains(inside, "]") {
		return strings.Replace(inside, "]", "", 1)
	}
	return host
}

// parseHostName returns a name as DNS carries it.
func parseHostName(text string) (string, error) {
	name := strings.TrimSuffix(text, ".")
	if strings.ContainsFunc(name, func(c rune) bool { return c > '~' }) {
		if ascii, err := idna.Lookup.ToASCII(name); err == nil {
			name = ascii
		}
	}
	_, notPorts := ParsePorts(name)
	switch {
	case IsHostName(name) && notPorts != nil:
		return name, nil
	case notPorts == nil:
		return "", errors.New("ports need a host: repeat it for each, as in example.com:80,example.com:443")
	case strings.Contains(name, "*"), strings.HasPrefix(name, "."):
		return "", errors.New("a wildcard is *.NAME, as in *.example.com, or * for all public hosts")
	}
	return "", errors.New("want NAME, *.NAME, an address or a range, with or without :PORT, such as example.com, 10.1.0.0/16:5432 or [2001:db8::1]:22")
}

// IsHostName reports whether name, in lower case, is valid as an entry of a list. Other texts match no entry.
func IsHostName(name string) bool {
	var last string
	for last = range strings.SplitSeq(name, ".") {
		if last == "" || len(last) > maxLabelLen || strings.ContainsFunc(last, isForeignToNames) {
			return false
		}
	}
	isNumber := strings.Trim(last, "0123456789") == "" // as in a mistyped address
	return len(name) <= directory.MaxNameLen && !isNumber
}

func isForeignToNames(c rune) bool {
	isLetter, isDigit := 'a' <= c && c <= 'z', '0' <= c && c <= '9'
	return !isLetter && !isDigit && c != '-' && c != '_'
}

// Allows reports whether the list meets a need. A wildcard never allows a private address, because the owner of any name
// could point that name at the local network.
func (h *Hosts) Allows(n Need) bool {
	match := func(list []Ports) bool { return contain(list, n.Protocol, n.Port) }
	if n.Protocol == 0 {
		match = func(list []Ports) bool { return len(list) > 0 }
	}
	if addr, err := netip.ParseAddr(n.Host); err == nil {
		return h.hasRange(addr, match) || match(h.public) && !IsPrivate(addr)
	}
	if match(h.names[n.Host]) {
		return true
	}
	return !n.Private && (match(h.public) || h.hasDomain(n.Host, match))
}

// HasPort reports whether any entry includes a port.
func (h *Hosts) HasPort(protocol uint8, port uint16) bool {
	lists := slices.Concat(slices.Collect(maps.Values(h.names)), slices.Collect(maps.Values(h.domains)), slices.Collect(maps.Values(h.prefixes)))
	return contain(h.public, protocol, port) || contain(slices.Concat(lists...), protocol, port)
}

// hasRange reports whether match accepts the ports of an entry that includes an address.
func (h *Hosts) hasRange(addr netip.Addr, match func([]Ports) bool) bool {
	for _, bits := range h.lengths {
		if prefix, err := addr.Prefix(bits); err == nil && match(h.prefixes[prefix]) {
			return true
		}
	}
	return false
}

// hasDomain reports whether match accepts the ports of a wildcard for name.
func (h *Hosts) hasDomain(name string, match func([]Ports) bool) bool {
	for _, domain, ok := strings.Cut(name, "."); ok; _, domain, ok = strings.Cut(domain, ".") {
		if list := h.domains[domain]; len(list) > 0 && match(list) {
			return IsHostName(name) // an escaped dot does not separate labels
		}
	}
	return false
}

func contain(list []Ports, protocol uint8, port uint16) bool {
	return slices.ContainsFunc(list, func(p Ports) bool { return p.Contains(protocol, port) })
}

// IsPrivate reports whether an address is not that of a public host.
func IsPrivate(a netip.Addr) bool {
	a = ip6.Embedded(a)
	return !a.IsGlobalUnicast() || a.IsPrivate() || subnets.Shared.Contains(a)
}
