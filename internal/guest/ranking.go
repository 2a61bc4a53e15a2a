package guest

import (
	"cmp"
	"context"
	"hash/maphash"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/ovnd/ovnd/internal/guest/wire"
)

// Sidecars spread over the managers without talking to each other: each ranks the managers in a random order of its
// own, and its home is the first near one that works (rendezvous hashing). If a manager goes, only its sidecars move,
// evenly to the others, and the same ones return with it.

const (
	// A manager is near if its round trip is at most half as long again as the shortest one, plus nearSlack.
	nearSlack = 3 * time.Millisecond
	// steadyTime is how long a manager has to work before a sidecar leaves another one for it. Gossip heals in that time.
	steadyTime = 10 * time.Second
	// lookTimeout limits the questions of one look. The sidecar cannot leave a manager that stops meanwhile.
	lookTimeout = 2 * time.Second
)

// A ranking is one sidecar's order of the managers. It is safe for concurrent use.
type ranking struct {
	seed  maphash.Seed
	given []string // by the user; they come first

	mu        sync.Mutex
	distances map[string]time.Duration // the least of each manager, so that noise cannot move a sidecar back and forth
}

func newRanking(given []string) *ranking {
	return &ranking{seed: maphash.MakeSeed(), given: given, distances: make(map[string]time.Duration)}
}

// note records the distance of one of some managers, and forgets all others.
func (r *ranking) note(managers []string, name string, distance time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.distances[name] = min(distance, cmp.Or(r.distances[name], distance))
	maps.DeleteFunc(r.distances, func(name string, _ time.Duration) bool { return !slices.Contains(managers, name) })
}

// sorted returns managers, the best first. One that has not answered yet counts as near. A nil ranking keeps their order.
func (r *ranking) sorted(managers []string) []string {
	if r == nil {
		return managers
	}
	r.mu.Lock()
	distances := maps.Clone(r.distances)
	r.mu.Unlock()
	nearest := time.Hour
	for _, name := range managers {
		nearest = min(nearest, cmp.Or(distances[name], nearest))
	}
	class := func(name string) int {
		switch i := slices.Index(r.given, name); {
		case i >= 0:
			return i - len(r.given)
		case distances[name] > nearest*3/2+nearSlack:
			return 1
		}
		return 0
	}
	return slices.SortedFunc(slices.Values(managers), func(a, b string) int {
		return cmp.Or(cmp.Compare(class(a), class(b)), cmp.Compare(maphash.String(r.seed, a), maphash.String(r.seed, b)))
	})
}

// A contact says at which address a manager has answered, and when first.
type contact struct {
	addr  string
	since time.Time
}

// findHome returns the address of the manager to which a sidecar should move, or "". settled means that further looks
// would find none either.
func (s *session) findHome() (addr string, settled bool) {
	o, ranking := s.overview.Load(), s.c.identity.ranking
	if ranking == nil || len(o.Spread) < 2 {
		return "", true
	}
	ranking.note(o.Managers, o.Self, s.distance)
	if s.distance <= nearSlack && ranking.sorted(o.Spread)[0] == o.Self { // no other one can be much nearer
		return "", true
	}
	s.askOthers(o)
	working := slices.DeleteFunc(slices.Clone(o.Spread), func(name string) bool { return s.contacts[name] == nil })
	home := ranking.sorted(append(working, o.Self))[0]
	if home == o.Self {
		return "", len(working) == len(o.Spread)-1
	}
	found := s.contacts[home]
	if time.Since(found.since) < steadyTime {
		s.looks = 0
		return "", false
	}
	delete(s.contacts, home) // if the move fails, it has to prove itself again
	return found.addr, false
}

// askOthers adds the managers that answer to the session's contacts. It tries all known addresses, because a guest may
// reach a manager at another address than its peers do.
func (s *session) askOthers(o *wire.Overview) {
	skip := map[string]bool{s.manager: true, o.Self: true}
	for name, c := range s.contacts {
		skip[name], skip[c.addr] = true, true
	}
	addrs := slices.DeleteFunc(s.c.identity.managers(), func(addr string) bool { return skip[addr] })
	ctx, cancel := context.WithTimeout(s.ctx, lookTimeout)
	defer cancel()
	answers := make([]*candidate, len(addrs))
	var asking sync.WaitGroup
	for i, addr := range addrs {
		asking.Go(func() { answers[i], _ = s.c.askForLeader(ctx, addr) }) // the next look asks again
	}
	asking.Wait()
	for _, a := range answers {
		if a == nil || a.name == o.Self || !slices.Contains(o.Spread, a.name) {
			continue
		}
		s.c.identity.ranking.note(o.Managers, a.name, a.distance)
		if s.contacts[a.name] == nil || a.manager == a.name { // a DNS name may lead to another manager next time
			s.contacts[a.name] = &contact{a.manager, time.Now()}
		}
	}
}
