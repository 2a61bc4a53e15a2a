package flowlog

import (
	"context"
	"errors"
	"os"
	"slices"
	"strings"
	"syscall"
)

// A Kind is the type of a party. Its numbers are part of the file format.
type Kind uint8

// The kinds of parties.
const (
	Outside   Kind = iota // an address, or a DNS name that a client has looked up
	Service               // any task of a service
	Guest                 // by host name
	Container             // also a command of `ovnd run`
	Node                  // a node's proxies and load balancers
	numKinds
)

func (k Kind) String() string {
	return [numKinds]string{"outside", "service", "guest", "container", "node"}[k]
}

// A Party is one end of a connection, by the name that it had at that time.
type Party struct {
	Kind Kind
	Name string
}

// Many stands for the parties outside that were summed up.
var Many = Party{Outside, "*"}

// ComposeContainer returns the party of a container that belongs to a service of Compose. No name may have a slash.
func ComposeContainer(name, project, service string) Party {
	return Party{Container, name + "/" + project + "/" + service}
}

// cutCompose returns the arguments of [ComposeContainer]. ok is false for other parties.
func (p Party) cutCompose() (name, project, service string, ok bool) {
	name, rest, _ := strings.Cut(p.Name, "/")
	project, service, ok = strings.Cut(rest, "/")
	return name, project, service, ok && p.Kind == Container
}

// names returns all names under which a filter matches the party.
func (p Party) names() []string {
	if name, _, service, ok := p.cutCompose(); ok {
		return append(Party{Container, name}.names(), p.String(), service)
	}
	return []string{p.String(), p.Name}
}

// String returns the name, prefixed with the kind unless the party is a service or outside. A container of Compose has
// the name of its service, PROJECT_SERVICE.
func (p Party) String() string {
	if _, project, service, ok := p.cutCompose(); ok {
		return project + "_" + service
	}
	if p.Kind == Outside || p.Kind == Service {
		return p.Name
	}
	return p.Kind.String() + ":" + p.Name
}

// SomeNode is the [Edge.Origin] of a client that gossip had not announced yet.
const SomeNode = "?"

// An Edge has the fields that the connections of one row share, apart from their verdict.
type Edge struct {
	From, To Party
	Protocol uint8  // as in the IP header; 0 for a DNS question
	Port     uint16 // of the server; 0: none, or many
	// Source is From in the syntax of rules. It is empty if no rule applies, or if the source is unknown.
	Source string
	// Origin is the ID of another node that counts these connections too, or [SomeNode]. It is empty if no other node
	// counts them.
	Origin   string
	Note     Note
	Decision Decision // only if To is outside
}

// A Note marks connections that say nothing certain about who needs access. Files store a note as a word.
type Note uint8

// The notes.
const (
	NoNote Note = iota
	// OpenerUnknown means that From may be the server. Port belongs to To.
	OpenerUnknown
	// Probe means that "ovnd check" has made the connections.
	Probe
	// NoData means that the name of a DNS question exists, but has no records of its type.
	NoData
	numNotes
)

var noteWords = [numNotes]string{"", "opener-unknown", "probe", "no-data"}

// sourceField returns the source and the note as one string of a file.
func (e *Edge) sourceField() string {
	if e.Note == NoNote {
		return e.Source
	}
	return e.Source + " " + noteWords[e.Note]
}

// setSourceField is the inverse of sourceField. It leaves an unknown note in the source.
func (e *Edge) setSourceField(field string) {
	e.Source = field
	source, word, _ := strings.Cut(field, " ")
	if i := slices.Index(noteWords[:], word); i > 0 {
		e.Source, e.Note = source, Note(i)
	}
}

// A Verdict is the result of a connection attempt. Its numbers are part of the file format.
type Verdict uint8

// The verdicts.
const (
	OK       Verdict = iota
	Denied           // by a rule, an invitation or the egress
	Refused          // by the server, or because a service has no task
	NoAnswer         // within the timeout
	NoName           // the name did not resolve
	// These two verdicts mark rows without an edge, which count the data that the log has lost.
	omitted // connections beyond a limit
	damaged // unreadable files
	numVerdicts
)

func (v Verdict) String() string {
	return [numVerdicts]string{"ok", "denied", "refused", "no-answer", "no-name", "omitted", "damaged"}[v]
}

// VerdictOf returns the verdict for the error of a dial.
func VerdictOf(err error) Verdict {
	switch {
	case err == nil:
		return OK
	case errors.Is(err, syscall.ETIMEDOUT), errors.Is(err, syscall.EHOSTUNREACH), errors.Is(err, syscall.ENETUNREACH),
		errors.Is(err, os.ErrDeadlineExceeded), errors.Is(err, context.DeadlineExceeded), errors.Is(err, context.Canceled):
		return NoAnswer
	}
	return Refused
}

// A Key identifies a row of the log.
type Key struct {
	Edge
	Verdict Verdict
}

// Counts are the figures of a row.
type Counts struct {
	Connections uint64 // new ones; for UDP, flows between two ports
	Bytes       uint64 // of payload, in both directions
	First, Last int64  // Unix times at which a connection was open
}

func (c *Counts) add(more Counts) {
	if c.First == 0 || more.First < c.First {
		c.First = more.First
	}
	c.Last = max(c.Last, more.Last)
	c.Connections += more.Connections
	c.Bytes += more.Bytes
}
