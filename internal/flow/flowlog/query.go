package flowlog

import (
	"context"
	"maps"
	"net/netip"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/ovnd/ovnd/internal/model/directory"
)

// maxResultRows limits the rows of a query.
const maxResultRows = 100_000

// A Filter selects rows. The zero value selects all.
type Filter struct {
	// Since and Until select the rows that have an open connection in between. A row counts as a whole, with
	// its minute or hour.
	Since, Until time.Time
	// From and To are names with or without their kind, in which * stands for any text, or address ranges.
	// From may also be a source as in rules.
	From, To string
	Denied   bool // only denied rows, and rows that an audited list of hosts would deny
}

// A Result has the sums of the selected rows.
type Result struct {
	Rows    map[Key]*Counts
	Omitted uint64 // connections beyond a limit, whether the filter would select them or not
	Damaged uint64 // files that cannot be read
	Cursor  int64  // for [Log.After]
	Gap     bool   // the cursor was so old that rows are missing
}

// Query returns the rows that a filter selects.
func (l *Log) Query(ctx context.Context, f Filter) (Result, error) {
	if oldest := time.Now().Add(-l.retention); f.Since.Before(oldest) {
		f.Since = oldest
	}
	s := newSelection(f)
	l.collect(true)
	l.disk.RLock()
	defer l.disk.RUnlock()
	cursor := l.selectUnsaved(s)
	periods, _, err := l.store.periods()
	for _, p := range periods {
		if err == nil && s.overlaps(p.start, p.end()-1) {
			err = l.store.read(p, s.add)
		}
		if ctx.Err() != nil {
			return Result{}, ctx.Err()
		}
	}
	return s.result(cursor), err
}

func (l *Log) selectUnsaved(s *selection) (cursor int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, unsaved := range l.unsaved {
		s.addAll(unsaved.rows)
	}
	return l.cursor
}

// After returns the counts since an earlier result. That result may be up to a minute old.
func (l *Log) After(cursor int64, f Filter) Result {
	l.collect(false)
	l.mu.Lock()
	recent := append([]batch(nil), l.recent...)
	gap := cursor != 0 && cursor < l.forgotten
	next := l.cursor
	l.mu.Unlock()
	s := newSelection(f)
	for _, b := range recent {
		if b.cursor > cursor {
			s.addAll(b.rows)
		}
	}
	maps.DeleteFunc(s.rows, func(_ Key, c *Counts) bool { return c.Connections+c.Bytes == 0 }) // a silent connection is no news
	r := s.result(next)
	r.Gap = gap
	return r
}

// A selection sums up the rows that pass a filter.
type selection struct {
	Filter
	from, to *pattern
	rows     rows
}

func newSelection(f Filter) *selection {
	return &selection{Filter: f, from: newPattern(f.From), to: newPattern(f.To), rows: make(rows)}
}

func (s *selection) overlaps(first, last int64) bool {
	return last >= s.Since.Unix() && (s.Until.IsZero() || first <= s.Until.Unix())
}

func (s *selection) selects(k *Key) bool {
	return (!s.Denied || k.Verdict == Denied || k.Decision.Lacks()) && s.to.matches(k.To) &&
		(s.from.matches(k.From) || k.Source != "" && s.from.matches(Party{Name: k.Source}))
}

func (s *selection) add(k Key, c Counts) {
	if s.overlaps(c.First, c.Last) && (k.Verdict >= omitted || s.selects(&k)) {
		s.rows.add(k, c, maxResultRows)
	}
}

func (s *selection) addAll(some rows) {
	for k, c := range some {
		s.add(k, *c)
	}
}

func (s *selection) result(cursor int64) Result {
	take := func(v Verdict) uint64 {
		defer delete(s.rows, Key{Verdict: v})
		if c := s.rows[Key{Verdict: v}]; c != nil {
			return c.Connections
		}
		return 0
	}
	return Result{Rows: s.rows, Omitted: take(omitted), Damaged: take(damaged), Cursor: cursor}
}

// A pattern matches parties. nil matches all.
type pattern struct {
	glob   string // in lower case
	prefix netip.Prefix
	known  map[Party]bool
}

// globSpecials are quoted, so that only * has a meaning.
var globSpecials = strings.NewReplacer(`\`, `\\`, `[`, `\[`, `?`, `\?`)

func newPattern(text string) *pattern {
	text = directory.CanonicalName(strings.TrimSpace(text))
	if text == "" {
		return nil
	}
	prefix, _ := netip.ParsePrefix(text) // an invalid prefix contains no address
	return &pattern{glob: globSpecials.Replace(text), prefix: prefix, known: make(map[Party]bool)}
}

func (p *pattern) matches(party Party) bool {
	if p == nil {
		return true
	}
	ok, known := p.known[party]
	if !known {
		addr, _ := netip.ParseAddr(party.Name)
		ok = slices.ContainsFunc(party.names(), p.fits) || p.prefix.Contains(addr)
		if len(p.known) < maxResultRows {
			p.known[party] = ok
		}
	}
	return ok
}

func (p *pattern) fits(name string) bool {
	ok, _ := path.Match(p.glob, strings.ToLower(name)) // the pattern is valid
	return ok
}
