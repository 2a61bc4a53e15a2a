package directory

import (
	"slices"
	"strings"
	"sync"
)

// MaxHomes limits each of the two tables of [Homes]. Further names follow the order of the networks.
const MaxHomes = 65536

// Homes keeps each short name of a guest on one network, its home. Otherwise `db` would lead to production as soon as
// staging's database is removed, and to staging as soon as that gets one.
//
// A name gets its home with its first use: the first network that has the name, or has had a service of that name.
// Networks count by name, so a home outlasts `stack rm` and `stack deploy`. The zero value is ready for use. All methods
// are safe for concurrent use.
type Homes struct {
	mu     sync.Mutex
	seen   map[string][]rankedNetwork // the networks that have had a service, by its name or alias
	pinned map[homeKey]string
}

type rankedNetwork struct {
	name string
	rank int // see [Snapshot.Rank]
}

// A homeKey separates the homes of clients that have chosen different networks.
type homeKey struct {
	name   string
	chosen string // the networks' names, in order; empty: all of the invitation
}

// A Search is the networks on which a client looks for names.
type Search struct {
	Networks []*Snapshot // in order
	// IsDefault is set if the user has named no networks. The search then includes those that have been removed.
	IsDefault bool
}

func (s Search) key(name string) homeKey {
	var chosen []string
	for _, snap := range s.Networks {
		if !s.IsDefault {
			chosen = append(chosen, snap.Name)
		}
	}
	return homeKey{name, strings.Join(chosen, " ")}
}

// Note remembers the names of a network's services.
func (h *Homes) Note(snap *Snapshot) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.seen == nil {
		h.seen = make(map[string][]rankedNetwork)
	}
	network := rankedNetwork{snap.Name, snap.Rank}
	for name := range snap.ServiceNames {
		if list := h.seen[name]; !slices.Contains(list, network) && (list != nil || len(h.seen) < MaxHomes) {
			h.seen[name] = append(list, network)
		}
	}
}

// Of returns the name of the network that is the home of a name, or would be. The search has found the name on the
// network found. name must be in lower case.
func (h *Homes) Of(name string, found *Snapshot, s Search) string {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.ofLocked(s.key(name), found, s)
}

// Pin is like [Homes.Of] for a use of the name, which makes the result final.
func (h *Homes) Pin(name string, found *Snapshot, s Search) string {
	h.mu.Lock()
	defer h.mu.Unlock()
	key := s.key(name)
	home := h.ofLocked(key, found, s)
	if h.pinned == nil {
		h.pinned = make(map[homeKey]string)
	}
	if len(h.pinned) < MaxHomes {
		h.pinned[key] = home
	}
	return home
}

func (h *Homes) ofLocked(key homeKey, found *Snapshot, s Search) string {
	if home, ok := h.pinned[key]; ok {
		return home
	}
	seen := h.seen[key.name]
	first := rankedNetwork{found.Name, found.Rank}
	for _, snap := range s.Networks {
		if snap.ID == found.ID || slices.ContainsFunc(seen, func(n rankedNetwork) bool { return n.name == snap.Name }) {
			first = rankedNetwork{snap.Name, snap.Rank}
			break
		}
	}
	for _, n := range seen {
		isRemoved := !slices.ContainsFunc(s.Networks, func(snap *Snapshot) bool { return snap.Name == n.name })
		if s.IsDefault && isRemoved && n.rank <= first.rank {
			first = n
		}
	}
	return first.name
}
