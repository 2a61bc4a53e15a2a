package directory

import "strings"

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
