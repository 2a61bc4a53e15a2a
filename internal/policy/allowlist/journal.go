package allowlist

import (
	"maps"
	"slices"
	"sync"

	"github.com/ovnd/ovnd/internal/flow/flowlog"
	"github.com/ovnd/ovnd/internal/policy"
)

// A Journal records the entries that a task needed and its list lacked, each once, as [policy.HostEntry] writes them. It
// holds at most [policy.MaxUnlisted] entries. The zero value is empty. All methods are safe for concurrent use.
type Journal struct {
	mu      sync.Mutex
	seen    map[policy.Need]bool
	entries []string
	grown   chan struct{} // closed when an entry is added; nil until a reader waits
}

// note adds the entries that a decision has found missing.
func (j *Journal) note(d flowlog.Decision, protocol uint8, port uint16) {
	if !d.Lacks() {
		return
	}
	_, lacking := d.Needs(protocol, port)
	for _, n := range lacking {
		j.add(n)
	}
}

func (j *Journal) add(n policy.Need) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.seen[n] || len(j.entries) >= policy.MaxUnlisted {
		return
	}
	entry, ok := policy.HostEntry(n.Host, n.Protocol, n.Port)
	if !ok {
		return // no entry can allow this host; the flow log still records it
	}
	if j.seen == nil {
		j.seen = make(map[policy.Need]bool)
	}
	j.seen[n] = true
	n.Private = !n.Private
	if j.seen[n] { // a need that differs only in Private has the same entry
		return
	}
	j.entries = append(j.entries, entry)
	if j.grown != nil {
		close(j.grown)
		j.grown = nil
	}
}

func (j *Journal) has(n policy.Need) bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.seen[n]
}

// needs returns the needs behind the entries, in any order.
func (j *Journal) needs() []policy.Need {
	j.mu.Lock()
	defer j.mu.Unlock()
	return slices.Collect(maps.Keys(j.seen))
}

// After returns the entries after the first n, and a channel that is closed when there are more.
func (j *Journal) After(n int) (entries []string, grown <-chan struct{}) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.grown == nil {
		j.grown = make(chan struct{})
	}
	return j.entries[n:], j.grown
}
