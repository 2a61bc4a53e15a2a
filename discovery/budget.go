package discovery

import (
	"maps"
	"time"

	"golang.org/x/time/rate"
)

// Records of an encrypted network cost CPU time. Each claim has a signature to
// verify, with each key that may have signed it, and all records are examined again
// when an owner joins or leaves. Any member may send any number of records, and one
// changed identity puts all claims of its node in doubt. So this work is limited.
// Beyond the limits, accepted claims stay in force until there is time to examine them,
// and new ones have to wait.
const (
	// ownerChecks limits the claims that are verified per second for a node with a
	// proven identity, and ownerBurst the claims at once.
	ownerChecks, ownerBurst = 256, 1 << 12
	// otherChecks and otherBurst are the same limits for the claims of all other nodes
	// together.
	otherChecks, otherBurst = 256, 1 << 14
	// examineRate limits the records and nodes that are examined per second, to about a
	// tenth of a CPU's time. examineBurst is enough for the largest network.
	examineRate, examineBurst = 50_000, maxEndpoints
	// ownersTTL is how long a list of owners may be reused for claims that are replaced
	// before they were examined.
	ownersTTL = 100 * time.Millisecond
)

// workBudget limits the work for one encrypted network.
type workBudget struct {
	examine *rate.Limiter            // records and nodes
	owners  map[string]*rate.Limiter // claims by node ID, of nodes that have proved their identity
	others  *rate.Limiter            // claims of all other nodes
	own     *rate.Limiter            // claims in this node's name

	deferred int // claims that have not been verified yet
	verified int // signatures in all
	examined int // records and nodes in all

	last    *owners   // the last list of owners
	lastAt  time.Time // when it was made
	changed bool      // records of owners have arrived since
}

func newWorkBudget() workBudget {
	return workBudget{
		examine: rate.NewLimiter(examineRate, examineBurst),
		owners:  make(map[string]*rate.Limiter),
		others:  rate.NewLimiter(otherChecks, otherBurst),
		own:     rate.NewLimiter(ownerChecks, ownerBurst),
	}
}

// spend counts the examination of items records and nodes. It is never refused, but
// work beyond the limit delays the next examination.
func (w *workBudget) spend(items int, now time.Time) {
	w.examine.ReserveN(now, min(items, examineBurst))
	w.examined += items
}

// mayVerify reports whether another claim of a node may be verified now, and counts it.
func (w *workBudget) mayVerify(nodeID string, proven bool, now time.Time) bool {
	l := w.others
	if proven {
		l = w.owners[nodeID]
		if l == nil {
			l = rate.NewLimiter(ownerChecks, ownerBurst)
			w.owners[nodeID] = l
		}
	}
	return w.allow(l, now)
}

func (w *workBudget) allow(l *rate.Limiter, now time.Time) bool {
	if !l.AllowN(now, 1) {
		w.deferred++
		return false
	}
	w.verified++
	return true
}

// forget removes the limiters of nodes whose identity is no longer proven.
func (w *workBudget) forget(o *owners) {
	maps.DeleteFunc(w.owners, func(id string, _ *rate.Limiter) bool { return !o.of(id).proven })
}

// isThrottled reports whether changes of the network have to wait, because their
// examination has recently cost too much.
func (n *network) isThrottled() bool {
	return n.opts.Encrypted && n.work.examine.TokensAt(n.self.trust.now()) <= 0
}

// recentOwners returns a list of the owners that is at most ownersTTL old, or older
// while the network is throttled.
func (n *network) recentOwners() *owners {
	w, now := &n.work, n.self.trust.now()
	stale := w.changed || now.Sub(w.lastAt) >= ownersTTL
	refresh := w.last != nil && stale && !n.isThrottled()
	if w.last == nil || refresh {
		w.last, w.lastAt, w.changed = n.owners(), now, false
	}
	return w.last
}
