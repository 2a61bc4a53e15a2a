package flowlog

import (
	"net/netip"
	"slices"
	"sync"

	"github.com/hashicorp/golang-lru/v2/simplelru"
)

// Limits of the DNS answers that an owner remembers. A name whose address changes with each answer displaces only its
// own addresses.
const (
	// MaxLookups limits the pairs of a name and an address. The least recently used pair is evicted first.
	MaxLookups     = 16 << 10
	maxAddrsOfName = 1024
	maxNamesOfAddr = 64
)

// A Lookup is an address in the DNS answer for a name.
type Lookup struct {
	Name string
	Addr netip.Addr
}

// Lookups are the DNS answers that a client has received. They do not expire, because clients keep addresses beyond
// their TTL. The zero value is empty. All methods are safe for concurrent use.
type Lookups struct {
	mu    sync.Mutex
	pairs *simplelru.LRU[Lookup, struct{}] // nil before the first answer
	// The lists have the newest answer last.
	names map[netip.Addr][]string
	addrs map[string][]netip.Addr
}

// Add records an answer.
func (l *Lookups) Add(name string, addrs ...netip.Addr) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.pairs == nil {
		l.pairs, _ = simplelru.NewLRU(MaxLookups, l.unlistLocked) // it fails only for size 0
		l.names, l.addrs = make(map[netip.Addr][]string), make(map[string][]netip.Addr)
	}
	for _, addr := range addrs {
		l.pairs.Remove(Lookup{name, addr})
		if names := l.names[addr]; len(names) == maxNamesOfAddr {
			l.pairs.Remove(Lookup{names[0], addr})
		}
		if others := l.addrs[name]; len(others) == maxAddrsOfName {
			l.pairs.Remove(Lookup{name, others[0]})
		}
		l.pairs.Add(Lookup{name, addr}, struct{}{})
		l.names[addr], l.addrs[name] = append(l.names[addr], name), append(l.addrs[name], addr)
	}
}

func (l *Lookups) unlistLocked(pair Lookup, _ struct{}) {
	unlist(l.names, pair.Addr, pair.Name)
	unlist(l.addrs, pair.Name, pair.Addr)
}

func unlist[K, V comparable](lists map[K][]V, key K, value V) {
	lists[key] = slices.DeleteFunc(lists[key], func(v V) bool { return v == value })
	if len(lists[key]) == 0 {
		delete(lists, key)
	}
}

// Find returns the newest name of an address that match accepts, or "". match must not block.
func (l *Lookups) Find(addr netip.Addr, match func(name string) bool) string {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, name := range slices.Backward(l.names[addr]) {
		if match(name) {
			l.pairs.Get(Lookup{name, addr}) // it is in use
			return name
		}
	}
	return ""
}

// NameOf returns the name that last resolved to an address, or else the address as text.
func (l *Lookups) NameOf(addr netip.Addr) string {
	if name := l.Find(addr, func(string) bool { return true }); name != "" {
		return name
	}
	return addr.String()
}

// All returns the pairs, the least recently used first.
func (l *Lookups) All() []Lookup {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.pairs == nil {
		return nil
	}
	return l.pairs.Keys()
}
