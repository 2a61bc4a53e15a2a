package allowlist

import (
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/ovnd/ovnd/internal/flow/flowlog"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/policy"
)

// Config describes the guard of a task. Owner is required.
type Config struct {
	Owner *flowlog.Owner // NewGuard sets its field Decide
	Log   *flowlog.Log   // may be nil
	// File is the path at which the task's lookups are saved; empty: they are not saved. Warn gets the file's first error.
	File string
	Warn func(error)
}

// A Guard applies a list to one task. It implements [directory.DNSGuard]. All methods are safe for concurrent use.
type Guard struct {
	Journal Journal

	owner *flowlog.Owner
	log   *flowlog.Log
	file  lookupFile
	list  atomic.Pointer[list] // nil: the task has none
	port  atomic.Pointer[port] // nil: the task was never on a gateway

	mu     sync.Mutex
	checks map[uint16]*Check // the running checks, by the TCP ports of their DNS queries
}

var _ directory.DNSGuard = (*Guard)(nil)

// A list is a parsed allowlist. It never changes. A nil list stands for a task without a list.
type list struct {
	policy.Egress
	hosts *policy.Hosts
}

func (l *list) allows(n policy.Need) bool { return l == nil || l.hosts.Allows(n) }

// denies is the only difference between an enforced list and an audited one.
func (l *list) denies(d flowlog.Decision) bool { return d.Lacks() && !l.Audited }

// NewGuard returns a guard without a list. It has the lookups that an earlier guard has left in the file.
func NewGuard(cfg Config) *Guard {
	g := &Guard{owner: cfg.Owner, log: cfg.Log, file: lookupFile{path: cfg.File, lookups: &cfg.Owner.Lookups, warn: cfg.Warn}}
	g.file.load()
	cfg.Owner.Decide = g.describe
	return g
}

// Set replaces the list, and ends the connections that the new list forbids. If Set returns an error, the valid entries still apply.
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

// Limited implements [directory.DNSGuard].
func (g *Guard) Limited() bool { return g.list.Load() != nil }

// Permits implements [directory.DNSGuard].
func (g *Guard) Permits(name string) bool {
	l := g.list.Load()
	return !l.denies(l.decideQuestion(name, ""))
}

// Answered implements [directory.DNSGuard].
func (g *Guard) Answered(a directory.DNSAnswer) {
	check := g.checkAt(a.TCPPort)
	for _, name := range []string{a.Name, a.Expanded} {
		switch {
		case name == "", len(a.Addrs) == 0:
		case check != nil:
			check.lookups.Add(name, a.Addrs...)
		default:
			g.owner.Lookups.Add(name, a.Addrs...)
			g.file.add(name, a.Addrs)
		}
	}
	if a.Result == directory.DNSInside {
		return
	}
	row := g.rowOf(a)
	switch {
	case check == nil:
		g.Journal.note(row.Decision, 0, 0)
	case row.Note == flowlog.NoNote:
		row.Note = flowlog.Probe
	}
	if g.log != nil {
		g.log.Add(row, 1, 0)
	}
}

// rowOf returns the flow log's row for a DNS query about an outside name. A name without records needs no entry in the list.
func (g *Guard) rowOf(a directory.DNSAnswer) flowlog.Key {
	row := flowlog.Key{Edge: g.owner.EdgeTo(a.Name, 0, 0), Verdict: flowlog.NoName}
	row.Decision.Made = true
	switch a.Result {
	case directory.DNSFound:
		row.Verdict, row.Decision = flowlog.OK, g.list.Load().decideQuestion(a.Name, a.Expanded)
	case directory.DNSDenied:
		row.Verdict, row.Decision = flowlog.Denied, g.list.Load().decideQuestion(a.Name, "")
	case directory.DNSNoData:
		row.Note = flowlog.NoData
	case directory.DNSNoName, directory.DNSInside:
	}
	return row
}

// Denied returns the entries that the task has needed, and that its enforced list still lacks.
func (g *Guard) Denied() []string {
	l := g.list.Load()
	if l == nil || l.Audited {
		return nil
	}
	return policy.Shorten(policy.EntriesFor(slices.DeleteFunc(g.Journal.needs(), l.allows)))
}

// describe implements [flowlog.Owner.Decide].
func (g *Guard) describe(protocol uint8, to netip.AddrPort) (name string, d flowlog.Decision) {
	if name = g.findName(to.Addr(), func(string) bool { return true }); name == "" {
		name = to.Addr().String()
	}
	return name, g.decide(g.list.Load(), protocol, to, "")
}

// findName is the [nameFinder] for the task's lookups, and those of the checks that are running.
func (g *Guard) findName(addr netip.Addr, match func(name string) bool) string {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, c := range g.checks {
		if name := c.lookups.Find(addr, match); name != "" {
			return name
		}
	}
	return g.owner.Lookups.Find(addr, match)
}
