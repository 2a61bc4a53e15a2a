package fault

import (
	"fmt"
	"slices"
)

// MaxParties limits the parties in the survey of one node.
const MaxParties = 1024

// A Party is a service, task, command or container that an end of a fault may match. Nodes exchange it as JSON.
type Party struct {
	Name    string
	Service string `json:",omitempty"`
	// Networks has the IDs of the party's networks, except ingress and the gateway bridge. With AnyNetwork it may join others.
	Networks    []string `json:",omitempty"`
	AnyNetwork  bool     `json:",omitempty"`
	HostNetwork bool     `json:",omitempty"`
	// SharesNetwork is set if it uses the interfaces of another container.
	SharesNetwork bool `json:",omitempty"`
	// Published maps each published port to the party's own port.
	Published map[uint16]uint16 `json:",omitempty"`

	// Running is set if the party is on its networks now. The following fields are valid only if Running is set.
	Running bool `json:",omitempty"`
	Gateway bool `json:",omitempty"` // it is on the gateway bridge
	NoTUN   bool `json:",omitempty"` // the machine opens its connections to the outside
	// Listens has the fault's ports on which the party listens. Nil: unknown.
	Listens []uint16
}

// Names returns the names by which an end can match the party.
func (p Party) Names() Names { return NamesOf(p.Name, p.Service) }

// A Survey is the information that a node has about the ends of a fault before it applies the fault. Nodes exchange it as JSON.
type Survey struct {
	Parties []Party
	// Hosts are the patterns of the second end that a sandbox has resolved to an outside address.
	Hosts []string
}

// Matches reports whether either end matches the task, command or container with the names n.
func (f *Fault) Matches(n Names) bool { return f.Ends[0].Matches(n) || f.Ends[1].Matches(n) }

// HasPort reports whether a target is limited to a port.
func (f *Fault) HasPort(port uint16) bool {
	return slices.ContainsFunc(slices.Concat(f.Ends[:]...), func(t Target) bool { return t.port == port })
}

// A surveyed is a target with the parties that it matches.
type surveyed struct {
	Target
	parties []Party
}

func (s surveyed) has(is func(Party) bool) bool { return slices.ContainsFunc(s.parties, is) }

// Check returns an error if no packet can ever match one of the fault's targets. It accepts patterns, and targets without
// a party, because they may match tasks that start later.
func (f *Fault) Check(parties []Party) error {
	var ends [2][]surveyed
	for i, end := range f.Ends {
		for _, t := range end {
			meant := slices.DeleteFunc(slices.Clone(parties), func(p Party) bool { return !t.Matches(p.Names()) })
			ends[i] = append(ends[i], surveyed{t, meant})
		}
	}
	for _, s := range slices.Concat(ends[:]...) {
		if err := s.checkAlone(); err != nil {
			return err
		}
	}
	for _, s := range ends[0] {
		if err := s.checkAsFirst(ends[1]); err != nil {
			return err
		}
	}
	for i, end := range ends {
		for _, s := range end {
			if err := s.checkLines(ends[1-i]); err != nil {
				return err
			}
		}
	}
	return nil
}

// checkAlone makes the checks that do not depend on the other end.
func (s surveyed) checkAlone() error {
	if !s.IsPattern() && s.has(func(p Party) bool { return p.HostNetwork }) {
		return fmt.Errorf("%s is on the network host, so its packets do not pass ovnd: put it on another network, or name its address as the second end", s.Pattern)
	}
	if !s.IsPattern() && s.has(func(p Party) bool { return p.SharesNetwork }) {
		return fmt.Errorf("%s uses the network of another container, and a fault cannot tell their packets apart: name the other container", s.Pattern)
	}
	for _, p := range s.parties {
		if own, ok := p.Published[s.port]; ok && !s.mayListen(s.port) {
			return fmt.Errorf("%d is a published port of %s, and a fault needs the task's own port: write %[2]s:%d", s.port, s.Pattern, own)
		}
	}
	return nil
}

// checkAsFirst makes the checks for a target of the first end.
func (s surveyed) checkAsFirst(second []surveyed) error {
	isDeaf := s.port != 0 && !s.mayListen(s.port) && s.has(func(p Party) bool { return p.Listens != nil })
	for _, other := range second {
		if other.IsHost && s.has(func(p Party) bool { return p.NoTUN }) {
			return fmt.Errorf("%s runs without TUN, so its connections to %s do not pass ovnd's gateway: run it from an image, or on a node with TUN", s.Pattern, other.Pattern)
		}
		if isDeaf && other.port == 0 && other.mayListen(s.port) {
			return fmt.Errorf("%s does not listen on port %d, but %s does: write %[3]s:%[2]d", s.Pattern, s.port, other.Pattern)
		}
	}
	return nil
}

// mayListen reports whether a party listens on a port, or publishes it as its own.
func (s surveyed) mayListen(port uint16) bool {
	return s.has(func(p Party) bool {
		for _, own := range p.Published {
			if own == port {
				return true
			}
		}
		return slices.Contains(p.Listens, port)
	})
}

// checkLines returns an error unless packets can pass between the target and at least one of others.
func (s surveyed) checkLines(others []surveyed) (err error) {
	for _, other := range slices.Backward(others) {
		if err = whyNoLine(s, other); err == nil {
			break
		}
	}
	return err
}

// whyNoLine returns nil if packets may pass between two targets.
func whyNoLine(a, b surveyed) error {
	if a.IsHost {
		a, b = b, a
	}
	switch {
	case a.isOpen():
	case b.IsHost:
		if a.has(func(p Party) bool { return p.Running }) && !a.has(func(p Party) bool { return p.Gateway }) {
			return fmt.Errorf("%s does not reach %s through a node's gateway: its networks are internal, or it is a proxy or a sidecar, or it runs on a guest", a.Pattern, b.Pattern)
		}
	case b.isOpen():
	case areOneTask(slices.Concat(a.parties, b.parties)):
		return fmt.Errorf("both ends are %s, and a fault does not affect a task's connections to itself: name another end", a.Pattern)
	case !a.has(func(p Party) bool { return b.has(p.mayMeet) }):
		return fmt.Errorf("%s and %s have no network in common. If one uses a published port of the other, name the node's address and that port as the second end", a.Pattern, b.Pattern)
	}
	return nil
}

// isOpen reports whether the target may match more than its known parties.
func (s surveyed) isOpen() bool { return s.IsPattern() || len(s.parties) == 0 }

// areOneTask reports whether all parties are the same task, command or container. A service may get more tasks.
func areOneTask(parties []Party) bool {
	first := parties[0].Names()
	return first.short != first.service && !slices.ContainsFunc(parties, func(p Party) bool { return p.Names().short != first.short })
}

func (p Party) mayMeet(other Party) bool {
	shares := slices.ContainsFunc(p.Networks, func(id string) bool { return slices.Contains(other.Networks, id) })
	return shares || p.AnyNetwork || other.AnyNetwork
}
