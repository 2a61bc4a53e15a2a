package guest

import (
	"cmp"
	"hash/maphash"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/ovnd/ovnd/internal/backoff"
)

// Sidecars spread over the managers without talking to each other: each ranks the managers in a random order of its
// own, and its home is the first near one with a good link (rendezvous hashing). If a manager goes, only its sidecars
// move, evenly to the others, and the same ones return with it.

const (
	// A manager is near if its round trip is at most half as long again as the shortest one, plus nearSlack.
	nearSlack = 3 * time.Millisecond
	// A sidecar avoids a manager for minAvoidance after its link has failed, and twice as long after each further
	// failure, up to maxAvoidance. While the sidecar's own link is bad, the limit is hurriedAvoidance.
	minAvoidance     = 20 * time.Second
	hurriedAvoidance = time.Minute
	maxAvoidance     = 16 * time.Minute
	// forgiveAfter is the time without a failure after which the count of failures begins anew.
	forgiveAfter = 2 * maxAvoidance
)

// A ranking is one sidecar's order of the managers. It is safe for concurrent use.
type ranking struct {
	seed  maphash.Seed
	given []string // by the user; they come first

	mu        sync.Mutex
	standings map[string]standing // by name; see keepOnly
}

// A standing is what a sidecar knows about its link to one manager.
type standing struct {
	distance time.Duration // the latest; 0: unknown
	failures int
	failedAt time.Time
	suspect  bool // the link has not been good since then
}

func newRanking(given []string) *ranking {
	return &ranking{seed: maphash.MakeSeed(), given: given, standings: make(map[string]standing)}
}

// keepOnly forgets all but some managers.
func (r *ranking) keepOnly(managers []string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	maps.DeleteFunc(r.standings, func(name string, _ standing) bool { return !slices.Contains(managers, name) })
}

func (r *ranking) standing(name string) standing {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.standings[name]
}

func (r *ranking) update(name string, change func(*standing)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	st := r.standings[name]
	change(&st)
	r.standings[name] = st
}

// note records the distance of a manager. good means that its link is known to be good.
func (r *ranking) note(name string, distance time.Duration, good bool) {
	r.update(name, func(st *standing) { st.distance, st.suspect = max(distance, 1), st.suspect && !good })
}

// avoid records a failure of the link to a manager.
func (r *ranking) avoid(name string) {
	r.update(name, func(st *standing) {
		if time.Since(st.failedAt) > forgiveAfter {
			st.failures = 0
		}
		*st = standing{failures: st.failures + 1, failedAt: time.Now(), suspect: true}
	})
}

// avoids reports whether it is too early to try a manager again.
func (r *ranking) avoids(name string, limit time.Duration) bool {
	st := r.standing(name)
	return st.suspect && time.Since(st.failedAt) < backoff.Delay(minAvoidance, limit, st.failures-1)
}

// isFar reports whether a manager is not near, compared with some managers. One that has not answered yet is near.
func (r *ranking) isFar(name string, managers []string) bool {
	distance := r.standing(name).distance
	return slices.ContainsFunc(managers, func(other string) bool {
		d := r.standing(other).distance
		return d > 0 && distance > d*3/2+nearSlack
	})
}

// sorted returns managers, the best first. A nil ranking keeps their order.
func (r *ranking) sorted(managers []string) []string {
	if r == nil {
		return managers
	}
	classes := make(map[string]int)
	for _, name := range managers {
		switch i, far := slices.Index(r.given, name), r.isFar(name, managers); {
		case far && r.standing(name).distance >= slowFrom:
			classes[name] = 2
		case i >= 0:
			classes[name] = i - len(r.given)
		case far:
			classes[name] = 1
		}
	}
	return slices.SortedFunc(slices.Values(managers), func(a, b string) int {
		return cmp.Or(cmp.Compare(classes[a], classes[b]), cmp.Compare(maphash.String(r.seed, a), maphash.String(r.seed, b)))
	})
}

// suspectsLast moves the managers whose links have failed to the end, for a sidecar that has no time for a trial.
func (r *ranking) suspectsLast(managers []string) []string {
	if r == nil {
		return managers
	}
	var good, suspects []string
	for _, name := range managers {
		if r.standing(name).suspect {
			suspects = append(suspects, name)
		} else {
			good = append(good, name)
		}
	}
	return append(good, suspects...)
}
