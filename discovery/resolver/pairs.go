package resolver

import (
	"context"
	"sync"
	"time"

	"github.com/ovnd/ovnd/internal/backoff"
)

// getaddrinfo asks for A and AAAA at once, and its search ends at the first name that has either. A lookup for one
// family goes on until it finds that. Only the other question tells them apart.

// A pairWindow says how long before a question the other one of its lookup may have arrived or been answered, and how
// long to wait for it. Go sends the two from different threads.
type pairWindow struct{ before, wait time.Duration }

var (
	// hostPair is for a name whose families lead to different hosts. A missed pair would mix them, so it is generous.
	hostPair = pairWindow{time.Second, 100 * time.Millisecond}
	// searchPair is for a question that may continue the search for a service. A false pair would let a host stand in
	// for that service, and each search for AAAA alone takes the whole wait.
	searchPair = pairWindow{20 * time.Millisecond, 4 * time.Millisecond}
)

// pairs remembers when a client has asked for the addresses of outside names.
type pairs struct {
	mu    sync.Mutex
	asked recent[time.Time]
}

func (p *pairs) note(q *query) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.asked.put(q.name, q.q.Qtype, time.Now())
}

// has reports whether q is one half of a lookup for both families.
func (p *pairs) has(q *query, w pairWindow) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.asked.get(q.name, q.otherFamily().q.Qtype).After(q.arrived.Add(-w.before))
}

// await is has, but waits for the other half.
func (p *pairs) await(ctx context.Context, q *query, w pairWindow) bool {
	for began := time.Now(); !p.has(q, w); {
		if time.Since(began) >= w.wait || !backoff.Sleep(ctx, time.Millisecond) {
			return false
		}
	}
	return true
}
