package guestnet

import (
	"cmp"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/ovnd/ovnd/internal/model/directory"
)

const (
	// maxRoundRobins limits the ports of VIPs that have a round robin. Beyond it, an arbitrary
	// one starts anew.
	maxRoundRobins = 1024
	// skipTime is how long a backend comes last after it failed to answer, as on a node.
	skipTime = 5 * time.Second
)

// A balancer uses the backends of each VIP's port strictly in turn. The zero value is ready.
type balancer struct {
	mu    sync.Mutex
	turns map[target]*roundRobin
}

// A target is a port of a VIP.
type target struct {
	networkID string
	protocol  directory.Protocol
	vip       netip.AddrPort
}

// A roundRobin remembers an address instead of an index, so that backends can be added and removed
// without changing the order of the others.
type roundRobin struct {
	last    netip.Addr
	skipped map[netip.Addr]time.Time // until when; at most the backends tried within skipTime
}

// order returns the addresses to try for one connection, and advances the round robin. backends
// must be sorted by address, and not empty.
func (b *balancer) order(t target, backends []*directory.Endpoint, now time.Time) []netip.Addr {
	b.mu.Lock()
	defer b.mu.Unlock()
	r := b.turns[t]
	if r == nil {
		// A random start keeps short-lived guests from all using the same backend.
		r = &roundRobin{last: backends[rand.IntN(len(backends))].Addr, skipped: make(map[netip.Addr]time.Time)}
		if b.turns == nil {
			b.turns = make(map[target]*roundRobin)
		}
		makeRoom(b.turns, maxRoundRobins)
		b.turns[t] = r
	}
	for addr, until := range r.skipped {
		if !now.Before(until) {
			delete(r.skipped, addr)
		}
	}
	first, _ := slices.BinarySearchFunc(backends, r.last, func(ep *directory.Endpoint, last netip.Addr) int {
		return cmp.Or(ep.Addr.Compare(last), -1) // never equal, so that the search ends after last
	})
	var ready, skipped []netip.Addr
	for i := 0; i < len(backends) && len(ready) < maxTries; i++ {
		addr := backends[(first+i)%len(backends)].Addr
		if _, skip := r.skipped[addr]; skip {
			skipped = append(skipped, addr)
		} else {
			ready = append(ready, addr)
		}
	}
	ready = append(ready, skipped...)
	r.last = ready[0]
	return ready
}

// connected records that the backend at index of an order got the connection. Those before it
// refused, or did not answer in time.
func (b *balancer) connected(t target, order []netip.Addr, index int, now time.Time) {
	b.mu.Lock()
	defer b.mu.Unlock()
	r := b.turns[t]
	if r == nil {
		return
	}
	delete(r.skipped, order[index])
	for _, failed := range order[:index] {
		r.skipped[failed] = now.Add(skipTime)
		r.last = order[index]
	}
}

// makeRoom deletes arbitrary entries until m has fewer than limit.
func makeRoom[K comparable, V any](m map[K]V, limit int) {
	for key := range m {
		if len(m) < limit {
			return
		}
		delete(m, key)
	}
}
