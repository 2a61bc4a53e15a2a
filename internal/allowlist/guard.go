package allowlist

import (
	"net/netip"
	"sync/atomic"

	"github.com/ovnd/ovnd/internal/flowlog"
	"github.com/ovnd/ovnd/internal/flowlog/naming"
	"github.com/ovnd/ovnd/internal/model/lookup"
	"github.com/ovnd/ovnd/internal/model/policy"
)

// Config describes the guard of a task. Owner is required.
type Config struct {
	Owner   *naming.Owner
	Log     *flowlog.Log // may be nil
	Journal *Journal     // may be nil
	// File keeps the task's lookups while it has a list. Empty: none does. Warn gets the first error about it.
	File string
	Warn func(error)
}

// A Guard applies a list to one task. It implements [lookup.Guard]. All methods are safe for concurrent use.
type Guard struct {
	owner   *naming.Owner
	log     *flowlog.Log
	journal *Journal
	file    lookupFile
	list    atomic.Pointer[list] // nil: the task has none
	port    atomic.Pointer[port] // nil: it was never on a gateway
}

var _ lookup.Guard = (*Guard)(nil)

// A list never changes.
type list struct {
	policy.Egress
	hosts *policy.Hosts
}

// NewGuard returns a guard without a list. It has the lookups that an earlier guard has left in the file.
func NewGuard(cfg Config) *Guard {
	g := &Guard{owner: cfg.Owner, log: cfg.Log, journal: cfg.Journal, file: lookupFile{path: cfg.File, lookups: &cfg.Owner.Lookups, warn: cfg.Warn}}
	g.file.load()
	return g
}

// Set replaces the list, and ends the connections that the new one forbids. After an error the valid entries apply.
func (g *Guard) Set(e policy.Egress) (err error) {
	var next *list
	if e.Limited {
		next = &list{Egress: e}
		next.hosts, err = policy.ParseHosts(e.Hosts)
	}
	g.list.Store(next)
	if p := g.port.Load(); p != nil && e.Enforced() {
		p.table.review()
	}
	return err
}

// Egress returns the current list.
func (g *Guard) Egress() policy.Egress {
	if l := g.list.Load(); l != nil {
		return l.Egress
	}
	return policy.Egress{}
}

// Save writes the lookups to the file, which [Guard.Answered] keeps current from then on.
func (g *Guard) Save() { g.file.save() }

// Remove removes the file of a task that has ended.
func (g *Guard) Remove() { g.file.remove() }

// Limited implements [lookup.Guard].
func (g *Guard) Limited() bool { return g.list.Load() != nil }

// Permits implements [lookup.Guard].
func (g *Guard) Permits(name string) bool {
	l := g.list.Load()
	return l == nil || l.Audited || l.hosts.HasName(name)
}

// Answered implements [lookup.Guard].
func (g *Guard) Answered(name string, result lookup.Result, addrs []netip.Addr) {
	if len(addrs) > 0 {
		g.owner.Lookups.Add(name, addrs...)
		g.file.add(name, addrs)
	}
	edge, verdict := g.owner.EdgeTo(name, 0, 0), flowlog.NoName
	switch result {
	case lookup.Inside:
		return
	case lookup.Found:
		verdict = flowlog.OK
		g.noteQuestion(name)
	case lookup.Denied:
		verdict = flowlog.Denied
		g.noteQuestion(name)
	case lookup.NoData:
		edge.Note = flowlog.NoData
	case lookup.NoName:
	}
	if result != lookup.NoData && g.owner.Probes.IsLookup(name) {
		edge.Note = flowlog.Probe
	}
	if g.log != nil {
		g.log.Add(flowlog.Key{Edge: edge, Verdict: verdict}, 1, 0)
	}
}

func (g *Guard) noteQuestion(name string) {
	if g.LacksName(name) {
		g.journal.note(name, 0, 0)
	}
}

// Lacks reports whether the task has a list, enforced or audited, that lacks a destination.
func (g *Guard) Lacks(protocol uint8, to netip.AddrPort) bool {
	l := g.list.Load()
	if l == nil {
		return false
	}
	_, listed := g.find(l, protocol, to)
	return !listed
}

// LacksName is like Lacks for a DNS question.
func (g *Guard) LacksName(name string) bool {
	l := g.list.Load()
	return l != nil && !l.hosts.HasName(name)
}

// find reports whether l lists a destination. name is the one whose answer has opened it, or empty for an address.
func (g *Guard) find(l *list, protocol uint8, to netip.AddrPort) (name string, listed bool) {
	name = g.owner.Lookups.Find(to.Addr(), func(name string) bool { return l.hosts.AllowsAnswer(name, protocol, to) })
	return name, name != "" || l.hosts.AllowsAddr(protocol, to)
}
