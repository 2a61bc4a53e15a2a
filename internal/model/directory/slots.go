package directory

import (
	"cmp"
	"slices"
	"strconv"
	"strings"
)

// A Naming says when a task's own names resolve: its name, its slot's names and its host name. Gossip carries its
// numbers. An unknown one means NamedWhenReady.
type Naming uint32

const (
	// NamedWhenReady resolves the names while the task accepts its service's connections.
	NamedWhenReady Naming = iota
	// NamedEarly also resolves them while the task starts.
	NamedEarly
	// NamedAlways resolves them from the task's start to its end. Tasks in stable slots have it.
	NamedAlways
)

// IsEarly reports whether the names resolve while the task starts.
func (n Naming) IsEarly() bool { return n == NamedEarly || n == NamedAlways }

// Slot returns the last label of [Endpoint.SlotName], or "" if the endpoint is in no slot.
func (ep *Endpoint) Slot() string {
	name := ep.SlotName()
	if name == ep.Name {
		return ""
	}
	return name[strings.LastIndexByte(name, '.')+1:]
}

// SlotAliases returns ALIAS.SLOT for each alias that the user has given to the endpoint's service.
func (ep *Endpoint) SlotAliases() (names []string) {
	slot := ep.Slot()
	for _, alias := range ep.Aliases {
		if slot != "" && alias != AliasEarly && alias != AliasSingle {
			names = append(names, alias+"."+slot)
		}
	}
	return names
}

// ParseSlot returns the slot of a replicated service that text names.
func ParseSlot(text string) (slot uint64, ok bool) {
	if text == "" || text[0] < '1' || text[0] > '9' {
		return 0, false
	}
	slot, err := strconv.ParseUint(text, 10, 64)
	return slot, err == nil
}

// AnySlot stands for a task's slot in a pattern of host names. No valid host name contains it.
const AnySlot = "#"

// SlotHosts describes the host names of a replicated service's slots, whether they have tasks or not.
type SlotHosts struct {
	Service string // its name
	Pattern string // in lower case, with any number of [AnySlot]; empty: there are no such names
	Last    uint64 // the highest slot; 0: any
}

// Has reports whether a name in lower case is one of the host names.
func (h SlotHosts) Has(name string) bool {
	prefix, _, hasSlot := strings.Cut(h.Pattern, AnySlot)
	if !hasSlot {
		return name != "" && name == h.Pattern
	}
	if !strings.HasPrefix(name, prefix) || len(name) < len(h.Pattern) {
		return false
	}
	digits := 1 + (len(name)-len(h.Pattern))/strings.Count(h.Pattern, AnySlot)
	text := name[len(prefix):][:digits]
	slot, ok := ParseSlot(text)
	return ok && (slot <= h.Last || h.Last == 0) && name == strings.ReplaceAll(h.Pattern, AnySlot, text)
}

// Compare orders by service and pattern, and then by the highest slot.
func (h SlotHosts) Compare(o SlotHosts) int {
	return cmp.Or(cmp.Compare(h.Service, o.Service), cmp.Compare(h.Pattern, o.Pattern), cmp.Compare(h.Last, o.Last))
}

// IsSlotHost reports whether a name in lower case is in the network's SlotHosts.
func (s *Snapshot) IsSlotHost(name string) bool {
	return slices.ContainsFunc(s.SlotHosts, func(h SlotHosts) bool { return h.Has(name) })
}
