package directory

import (
	"maps"
	"sync"
	"time"
)

const (
	// TTL is the time to live of DNS answers from the directory, in seconds. Docker uses 600.
	TTL = 5
	// AnswerLife is how long a client may use such an answer. One second more than the TTL is for caches that count whole
	// seconds, as that of nginx does. Another one is for noteInterval, and for the news to reach a guest.
	AnswerLife = (TTL + 2) * time.Second
	// noteInterval is the shortest time between two records of one endpoint.
	noteInterval = time.Second / 2
)

// Answers records which tasks of a network DNS answers have named by their own address, so that these tasks keep serving
// until the answers have expired. It has an entry for each endpoint that was named within twice [AnswerLife] of the last
// answer. The zero value is ready for use, and nil records nothing. All methods are safe for concurrent use.
type Answers struct {
	// Report, if not nil, is called for each record, at most twice a second for an endpoint. It must not block.
	Report func(*Endpoint)

	mu     sync.Mutex
	named  map[string]time.Time // by the endpoint's ID
	pruned time.Time
}

// Note records an answer with the address of ep.
func (a *Answers) Note(ep *Endpoint) {
	if a != nil && a.record(ep.ID) && a.Report != nil {
		a.Report(ep)
	}
}

// record reports false if the endpoint's entry is recent enough.
func (a *Answers) record(id string) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	now := time.Now()
	if now.Sub(a.named[id]) < noteInterval {
		return false
	}
	if now.Sub(a.pruned) > AnswerLife {
		maps.DeleteFunc(a.named, func(_ string, at time.Time) bool { return now.Sub(at) > AnswerLife })
		a.pruned = now
	}
	if a.named == nil {
		a.named = make(map[string]time.Time)
	}
	a.named[id] = now
	return true
}

// IsCached reports whether a client may still use an answer with the address of an endpoint.
func (a *Answers) IsCached(endpointID string) bool {
	if a == nil {
		return false
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	return time.Since(a.named[endpointID]) < AnswerLife
}
