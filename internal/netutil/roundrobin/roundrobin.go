// Package roundrobin hands connections to the backends of a service strictly in turn. Nodes and
// guests share it.
package roundrobin

import (
	"cmp"
	"math/rand/v2"
	"net/netip"
	"slices"
	"time"
)

// SkipTime is how long a backend that did not answer counts as [Unresponsive]. Then it is tried again.
const SkipTime = 5 * time.Second

// A State says whether a backend may get a connection.
type State int

// The states of a backend.
const (
	Ready        State = iota
	Unresponsive       // gets it only if no backend is ready
	Excluded           // was tried, or does not serve the port
)

// A Cursor is the position of one round robin. It is an address instead of an index, so that backends
// can be added and removed without changing the order of the others.
type Cursor struct {
	Last netip.Addr // of the last chosen backend; invalid at first
	used uint64     // Table.clock at its last use
}

// Next returns the first backend after c.Last that is ready, or else unresponsive. The caller sets
// c.Last if it uses that backend. backends must be sorted by address, and not empty.
//
// A new cursor begins at a random backend, so that nodes and guests do not all begin with the same.
func Next[B any](c *Cursor, backends []B, addr func(B) netip.Addr, state func(B) State) (next B, ok bool) {
	if !c.Last.IsValid() {
		c.Last = addr(backends[rand.IntN(len(backends))])
	}
	first, _ := slices.BinarySearchFunc(backends, c.Last, func(b B, last netip.Addr) int {
		return cmp.Or(addr(b).Compare(last), -1) // never equal, so that the search ends after last
	})
	for i := range backends {
		b := backends[(first+i)%len(backends)]
		switch s := state(b); {
		case s == Ready:
			return b, true
		case s == Unresponsive && !ok:
			next, ok = b, true
		}
	}
	return next, ok
}

// A Table has a cursor for each key, such as a port. It is not safe for concurrent use.
type Table[K comparable] struct {
	Limit   int // of cursors. A new one evicts the least recently used
	cursors map[K]*Cursor
	clock   uint64
}

// Cursor returns the cursor of key, which may be new.
func (t *Table[K]) Cursor(key K) *Cursor {
	c := t.cursors[key]
	if c == nil {
		t.makeRoom()
		c = new(Cursor)
		t.cursors[key] = c
	}
	t.clock++
	c.used = t.clock
	return c
}

func (t *Table[K]) makeRoom() {
	if t.cursors == nil {
		t.cursors = make(map[K]*Cursor)
	}
	if len(t.cursors) < t.Limit {
		return
	}
	var oldest K
	used := t.clock
	for key, c := range t.cursors {
		if c.used <= used {
			oldest, used = key, c.used
		}
	}
	delete(t.cursors, oldest)
}
