// Package balance chooses the backend of a service for a connection. Nodes and
// guests share it.
//
// A client waits about a second for a silent task, or two to three seconds if there is no encrypted session with the
// task's node yet. Each silent sidecar of one manager takes up to two seconds. The node then skips that task for five
// seconds. Each further silent task takes up to 250 ms.
package balance

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"math/rand/v2"
	"net/netip"
	"slices"
	"time"

	"github.com/ovnd/ovnd/internal/model/directory"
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

// Mode returns the balance of a service. Tasks on Docker's nodes announce none, so one that does decides.
func Mode(backends []*directory.Endpoint) directory.Balance {
	for _, ep := range backends {
		if ep.Balance != directory.BalanceRoundRobin {
			return ep.Balance
		}
	}
	return directory.BalanceRoundRobin
}

// TakesUDP reports whether one of the backends is ready for the UDP flows of a backend that drains.
func TakesUDP(backends []*directory.Endpoint) bool {
	return slices.ContainsFunc(backends, func(ep *directory.Endpoint) bool { return !ep.PendingProtocols.Has(directory.UDP) })
}

// A Request asks for the backend of one connection.
type Request struct {
	Backends []*directory.Endpoint // sorted by address, and not empty
	Mode     directory.Balance
	Protocol directory.Protocol
	Client   netip.Addr
	Cursor   *Cursor // the caller sets Last if it uses the backend
}

// Next returns the index of the best backend that is ready, or else unresponsive. It returns -1 if all are excluded.
// A backend that does not listen on the protocol yet counts as unresponsive.
func (r Request) Next(observed func(index int) State) int {
	state := func(i int) State {
		if r.Backends[i].PendingProtocols.Has(r.Protocol) {
			return max(observed(i), Unresponsive)
		}
		return observed(i)
	}
	switch r.Mode {
	case directory.BalanceClient:
		return r.forClient(state)
	case directory.BalanceLocal:
		local := r.inTurn(func(i int) State {
			if r.Backends[i].SandboxID == "" || state(i) != Ready {
				return Excluded
			}
			return Ready
		})
		if local >= 0 {
			return local
		}
	}
	return r.inTurn(state)
}

// inTurn prefers the first backend after the cursor. A new cursor begins at a random backend, so that nodes and guests do
// not all begin with the same.
func (r Request) inTurn(state func(int) State) (next int) {
	if !r.Cursor.Last.IsValid() {
		r.Cursor.Last = r.Backends[rand.IntN(len(r.Backends))].Addr
	}
	first, _ := slices.BinarySearchFunc(r.Backends, r.Cursor.Last, func(ep *directory.Endpoint, last netip.Addr) int {
		return cmp.Or(ep.Addr.Compare(last), -1) // never equal, so that the search ends after last
	})
	next = -1
	for step := range r.Backends {
		i := (first + step) % len(r.Backends)
		switch s := state(i); {
		case s == Ready:
			return i
		case s == Unresponsive && next < 0:
			next = i
		}
	}
	return next
}

// forClient prefers the backend with the highest weight for the client (rendezvous hashing).
func (r Request) forClient(state func(int) State) int {
	next, best, highest := -1, Excluded, uint64(0)
	for i, ep := range r.Backends {
		s, w := state(i), weight(r.Client, ep.SlotName())
		if s != Excluded && cmp.Or(cmp.Compare(best, s), cmp.Compare(w, highest)) > 0 {
			next, best, highest = i, s, w
		}
	}
	return next
}

// weight must stay the same in all versions, because the nodes of a swarm agree by it.
func weight(client netip.Addr, slot string) uint64 {
	addr := client.As16()
	sum := sha256.Sum256(append(append(make([]byte, 0, 128), addr[:]...), slot...))
	return binary.BigEndian.Uint64(sum[:])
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
