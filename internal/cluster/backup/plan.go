package backup

import (
	"fmt"
	"maps"
	"slices"
)

// maxReason limits another node's error in a message, in bytes.
const maxReason = 200

// A Source is another node, as far as the manager knows its volumes.
type Source struct {
	NodeID, Node string
	Expected     []string // by the swarm's state
	Offered      []string // by its answer; the names are valid and sorted
	Absent       []string // by its answer
	Err          error    // why there is no answer
	Outdated     []string // those of Expected of which services have used another node's copy since
	Unreliable   bool     // it is Docker's, or ephemeral
}

// A Selection is what a user has asked for.
type Selection struct {
	// Services is the default: the volumes that services use or have used. Such a backup fails only if it lacks a volume
	// that a service needs, from a node that is not Unreliable.
	Services     bool
	Needs        func(volume string) bool // nil: all
	Target       string                   // the manager's volume to which the archive is written; the default leaves it out
	All          bool
	Volumes      []string
	AllowMissing bool // the backup may lack those that other nodes do not give
}

// has reports whether the selection has a volume of another node.
func (s Selection) has(volume string) bool {
	return s.All || s.Services || slices.Contains(s.Volumes, volume)
}

func (s Selection) hasOwn(m Manager, volume string) bool {
	return s.has(volume) && (!s.Services || slices.Contains(m.OfServices, volume) || s.needs(volume))
}

func (s Selection) needs(volume string) bool { return s.Needs == nil || s.Needs(volume) }

// requires reports whether a backup fails without a volume of another node.
func (s Selection) requires(from Source, volume string) bool {
	return s.has(volume) && (!s.Services || !from.Unreliable && s.needs(volume) && !slices.Contains(from.Outdated, volume))
}

// A Plan says which volumes an archive gets, and under which names.
type Plan struct {
	Own, Omitted []string // volumes of the manager
	Superseded   []string // spares of the manager, whose originals are among the copies
	Copies       []Copy   // ordered by node
	Lacking      []string // volumes of services on other nodes, as "A, B on NODE (REASON)"
	LackingCount int
	Warnings     []string // what else the archive may lack
	// Ambiguous has the volumes of the archive that several nodes have, as "VOLUME on NODE, NODE".
	Ambiguous []string
	Coverage  Coverage

	missing []string            // the part of Lacking that is required
	holders map[string][]string // the nodes that have each volume, or may have it
}

// A Manager is the node that makes a backup.
type Manager struct {
	NodeID, Name string
	Volumes      []string // sorted
	OfServices   []string // those that a service has used
	Spares       []Copy   // its unused copies from an earlier restore
}

// NewPlan chooses the volumes of a backup. maxCopies limits those of one source.
func NewPlan(want Selection, m Manager, sources []Source, maxCopies int) (*Plan, error) {
	p := &Plan{holders: make(map[string][]string), Coverage: Coverage{ByDefault: want.Services}}
	for _, s := range sources {
		p.addSource(want, s, maxCopies)
	}
	for _, name := range m.Volumes {
		switch {
		case p.supersedes(m.Spares, name):
			p.Superseded = append(p.Superseded, name)
			continue
		case want.Services && name == want.Target:
			p.Omitted = append(p.Omitted, name)
			p.Warnings = append(p.Warnings, fmt.Sprintf("the backup lacks volume %s, because it is written there", name))
		case want.hasOwn(m, name):
			p.Own = append(p.Own, name)
		default:
			p.Omitted = append(p.Omitted, name)
		}
		p.holders[name] = slices.Insert(p.holders[name], 0, m.Name)
	}
	p.cover(want, m.NodeID, p.Own, true)
	p.nameCopies()
	if len(p.missing) > 0 && !want.AllowMissing {
		return p, MissingError(firstNames(p.missing))
	}
	return p, p.checkFound(want.Volumes)
}

// A MissingError names volumes that were asked for, and that their nodes do not give.
type MissingError string

func (e MissingError) Error() string {
	return "the backup would lack " + string(e) + ": try again when the nodes can send them, or accept that with --allow-missing"
}

// notAsked is why a backup lacks a volume that is not in its Selection.
const notAsked = "--volumes includes them"

func (p *Plan) addSource(want Selection, s Source, maxCopies int) {
	taken := slices.DeleteFunc(slices.Clone(s.Offered), func(name string) bool { return !want.has(name) })
	if len(taken) > maxCopies {
		s.Err, taken = fmt.Errorf("it has more than %d volumes: choose some with --volume", maxCopies), nil
	}
	for _, name := range taken {
		p.Copies = append(p.Copies, Copy{NodeID: s.NodeID, Node: s.Node, Volume: name, As: name})
	}
	exist := slices.DeleteFunc(slices.Clone(s.Expected), func(name string) bool { return slices.Contains(s.Absent, name) })
	lacking := make(map[string][]string) // by reason
	for _, name := range slices.Compact(slices.Sorted(slices.Values(append(exist, s.Offered...)))) {
		p.holders[name] = append(p.holders[name], s.Node)
		if _, ok := slices.BinarySearch(taken, name); !ok {
			reason := whyLacking(want, s, name)
			lacking[reason] = append(lacking[reason], name)
			p.LackingCount++
		}
	}
	for _, reason := range slices.Sorted(maps.Keys(lacking)) {
		p.Lacking = append(p.Lacking, s.describe(lacking[reason], reason))
		if required := slices.DeleteFunc(lacking[reason], func(name string) bool { return !want.requires(s, name) }); len(required) > 0 {
			p.missing = append(p.missing, s.describe(required, reason))
		}
	}
	switch {
	case s.Err == nil:
		p.cover(want, s.NodeID, taken, !s.Unreliable)
	case len(lacking) == 0 && (want.All || want.Services && !s.Unreliable):
		p.Warnings = append(p.Warnings, fmt.Sprintf("the backup lacks any volumes that images or former services have left on node %s (%.*s)", s.Node, maxReason, s.Err))
	}
}

func (s Source) describe(volumes []string, reason string) string {
	return fmt.Sprintf("%s on %s (%.*s)", firstNames(volumes), s.Node, maxReason, reason)
}

func whyLacking(want Selection, s Source, volume string) string {
	switch {
	case !want.has(volume):
		return notAsked
	case s.Err != nil:
		return s.Err.Error()
	}
	return "it gives only volumes that have no options and that a service has used"
}

// firstNames joins names, and counts those that would make the text long.
func firstNames(names []string) string {
	const limit = 500
	text := names[0]
	for i, name := range names[1:] {
		if len(text)+len(name) > limit {
			return fmt.Sprintf("%s and %d more", text, len(names)-1-i)
		}
		text += ", " + name
	}
	return text
}

// supersedes reports whether a volume of the manager is a spare whose original the archive gets.
func (p *Plan) supersedes(spares []Copy, volume string) bool {
	i := slices.IndexFunc(spares, func(c Copy) bool { return c.As == volume })
	return i >= 0 && slices.ContainsFunc(p.Copies, func(c Copy) bool { return c.NodeID == spares[i].NodeID && c.Volume == spares[i].Volume })
}

// nameCopies renames the copies whose name several nodes have.
func (p *Plan) nameCopies() {
	included := slices.Clone(p.Own)
	renamed := make(map[string]bool)
	for i := range p.Copies {
		c := &p.Copies[i]
		included = append(included, c.Volume)
		if len(p.holders[c.Volume]) > 1 {
			c.Rename(func(name string) bool { return renamed[name] || len(p.holders[name]) > 0 })
			renamed[c.As] = true
		}
	}
	slices.Sort(included)
	for _, name := range slices.Compact(included) {
		if nodes := p.holders[name]; len(nodes) > 1 {
			p.Ambiguous = append(p.Ambiguous, name+" on "+firstNames(nodes))
		}
	}
}

// checkFound returns an error unless a node has a volume of each name.
func (p *Plan) checkFound(names []string) error {
	for _, name := range names {
		switch {
		case slices.Contains(p.Own, name) || slices.Contains(p.Superseded, name):
		case slices.ContainsFunc(p.Copies, func(c Copy) bool { return c.Volume == name }):
		case len(p.holders[name]) > 0: // it is among the missing ones
		default:
			return fmt.Errorf(`--volume %s: no such volume on this node, or of a service on another: "ovnd volume ls" lists a node's volumes`, name)
		}
	}
	return nil
}
