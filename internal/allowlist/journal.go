package allowlist

import (
	"sync"

	"github.com/ovnd/ovnd/internal/model/policy"
)

// A Journal has the entries that a command's list lacks, each once, as [policy.HostEntry] writes them. After
// [policy.MaxUnlisted] it takes no more. The zero value is empty. All methods are safe for concurrent use.
type Journal struct {
	mu      sync.Mutex
	seen    map[destination]bool
	entries []string
	grown   chan struct{} // closed when an entry is added; nil until a reader waits
}

type destination struct {
	host     string
	protocol uint8
	port     uint16
}

// note adds the entry for a destination. j may be nil.
func (j *Journal) note(host string, protocol uint8, port uint16) {
	if j == nil {
		return
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	to := destination{host, protocol, port}
	if j.seen[to] || len(j.entries) >= policy.MaxUnlisted {
		return
	}
	entry, ok := policy.HostEntry(host, protocol, port)
	if !ok {
		return // the flow log has it
	}
	if j.seen == nil {
		j.seen = make(map[destination]bool)
	}
	j.seen[to], j.entries = true, append(j.entries, entry)
	if j.grown != nil {
		close(j.grown)
		j.grown = nil
	}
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
