package resolver

import (
	"context"
	"sync"
	"time"

	"github.com/ovnd/ovnd/internal/wait/backoff"
)

// getaddrinfo asks for A and AAAA at once, and its search ends at the first name that has either. A lookup for one
// family goes on until it finds that. Only the other question tells them apart.

// pairWindow is how much earlier than one question of a lookup the other may arrive, or be answered.
const pairWindow = 20 * time.Millisecond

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
func (p *pairs) has(q *query) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.asked.get(q.name, q.otherFamily().q.Qtype).After(q.arrived.Add(-pairWindow))
}

// await is has, but waits up to limit for the other half. Go sends the two from different threads.
func (p *pairs) await(ctx context.Context, q *query, limit time.Duration) bool {
	for began := time.Now(); !p.has(q); {
		if time.Since(began) >= limit || !backoff.Sleep(ctx, time.Millisecond) {
			return false
		}
	}
	return true
}
