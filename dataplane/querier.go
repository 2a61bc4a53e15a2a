package dataplane

import (
	"context"
	"time"

	"github.com/ovnd/ovnd/dataplane/lan"
	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/wakeup"
)

// minQuerierRest is the least time between two passes of the querier.
const minQuerierRest = 2 * time.Millisecond

// A querier sends IGMP queries to the ports of networks with multicast, and brings their groups into the table. A new
// port is queried at once, because its sandbox may be older than this process. The querier sleeps while there are no
// such ports.
type querier struct {
	sw      *Switch
	changed chan struct{} // ports or their groups
}

// checkSoon makes the querier look at all ports. It does not block.
func (q *querier) checkSoon() { wakeup.Signal(q.changed) }

func (q *querier) run(ctx context.Context) error {
	var due <-chan time.Time
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-q.changed:
		case <-due:
		}
		began := time.Now()
		due = nil
		if next := q.tick(ctx, began); !next.IsZero() {
			due = time.After(time.Until(next))
		}
		q.announce()
		backoff.Sleep(ctx, max(minQuerierRest, 4*time.Since(began))) // constant changes take at most a fifth of a CPU
	}
}

// tick sends the queries that are due, and compiles the networks whose groups have changed. It returns when the next
// call is due, or the zero time.
func (q *querier) tick(ctx context.Context, now time.Time) (next time.Time) {
	stale := make(map[string]bool)
	for _, n := range q.sw.table.Load().networks {
		if n.groups == nil {
			continue
		}
		for _, p := range n.groups.all.ports {
			query, changed, due := p.groups.Tick(now)
			if query {
				q.query(ctx, p)
			}
			if changed {
				stale[n.snap.ID] = true
			}
			if next.IsZero() || due.Before(next) {
				next = due
			}
		}
	}
	for id := range stale {
		q.sw.recompile(id)
	}
	return next
}

func (q *querier) query(ctx context.Context, p *Port) {
	select {
	case q.sw.guards.probes <- probe{p, lan.IGMPQuery()}:
	case <-ctx.Done():
	}
}

// announce passes the groups of this node to [Config.Groups].
func (q *querier) announce() {
	if q.sw.cfg.Groups == nil {
		return
	}
	for id, n := range q.sw.table.Load().networks {
		if n.groups != nil {
			q.sw.cfg.Groups.SetGroups(id, n.groups.joined)
		}
	}
}

// recompile compiles a network again, if the switch still has it.
func (s *Switch) recompile(id string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.closed {
		s.publishLocked(id)
	}
}
