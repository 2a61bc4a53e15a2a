package policy

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/ovnd/ovnd/encap"
)

// Unnamed is the [Need.Host] for a name that is unreadable, or not valid in a list. Only the entry * allows it.
const Unnamed = "?"

// A Need is a destination that a list of hosts has to allow. A DNS question has one need. A connection has one for
// its address, and one for its TLS name.
type Need struct {
	Host     string // a name in lower case, an address, or [Unnamed]
	Protocol uint8  // 0: a DNS question
	Port     uint16
	Private  bool // Host is a name that has led to a private address
}

// NameOrUnnamed returns the [Need.Host] for a name in lower case that a task has chosen.
func NameOrUnnamed(name string) string {
	if IsHostName(name) {
		return name
	}
	return Unnamed
}

// Lacking returns the needs that the list does not meet. If h is nil, it returns all needs.
func (h *Hosts) Lacking(needs []Need) []Need {
	if h == nil {
		return needs
	}
	return slices.DeleteFunc(slices.Clone(needs), h.Allows)
}

// EntriesFor returns the [HostEntry] of each need. It skips needs that have no entry.
func EntriesFor(needs []Need) (entries []string) {
	for _, n := range needs {
		if entry, ok := HostEntry(n.Host, n.Protocol, n.Port); ok {
			entries = append(entries, entry)
		}
	}
	return entries
}

// HostEntry returns the list entry for one port of a name or an address. The entry always includes the port, except for
// protocol 0, which stands for a DNS query. ok is false if the host is not valid in a list.
func HostEntry(host string, protocol uint8, port uint16) (entry string, ok bool) {
	addr, err := netip.ParseAddr(host)
	switch {
	case err != nil && !IsHostName(host), addr.Zone() != "":
		return "", false
	case protocol == 0:
		_, notPorts := ParsePorts(host)
		return host, !addr.IsValid() && notPorts != nil && !strings.HasSuffix(host, ".arpa") // programs also work without reverse lookups
	case addr.Is6():
		host = "[" + host + "]"
	}
	var ports Ports // a ping needs an entry for all ports
	if protocol == encap.ProtocolTCP || protocol == encap.ProtocolUDP {
		ports = Ports{Protocol: protocol, First: port, Last: port}
	}
	entry = host + ":" + ports.String()
	_, err = ParseHosts(entry)
	return entry, err == nil
}

// Shorten returns the shortest sorted list that covers entries, which are results of [HostEntry]. A name that was only
// looked up gets the default port.
func Shorten(entries []string) []string {
	list := make(map[string]bool)
	for _, entry := range entries {
		list[entry] = true
	}
	for _, entry := range entries {
		if host, _, ok := strings.CutLast(entry, ":"); ok {
			delete(list, host)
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
