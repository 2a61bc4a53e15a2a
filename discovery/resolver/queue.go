package resolver

import (
	"context"
	"sync"
	"time"

	"github.com/miekg/dns"
)

// workers owns the goroutines that forward one client's questions and probe its name servers.
type workers struct {
	ctx     context.Context // the lifetime of the goroutines
	cancel  context.CancelFunc
	running sync.WaitGroup

	mu      sync.Mutex
	busy    int   // goroutines that forward
	waiting []job // oldest first; empty unless busy > 0
}

// A job is a question that cannot be answered at once.
type job struct {
	q    *query
	send func(reply *dns.Msg) // is called once
}

// start runs f in a new goroutine, unless the workers have stopped.
func (w *workers) start(f func(context.Context)) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.ctx != nil && w.ctx.Err() == nil {
		w.running.Go(func() { f(w.ctx) })
	}
}

// stop ends all goroutines, and waits for them. The caller must not enqueue afterwards.
func (w *workers) stop() {
	w.mu.Lock()
	w.cancel()
	w.mu.Unlock()
	w.running.Wait()
}

// enqueue resolves a question in another goroutine. At the limit of questions in flight it waits for one of the
// client's own to end. Only if the queue is full too, it gets SERVFAIL.
func (c *client) enqueue(q *query, send func(*dns.Msg)) {
	q.arrived = time.Now()
	if !c.admit(job{q, send}) {
		c.s.stats.refused.Add(1)
		send(q.failure(dns.RcodeServerFailure))
	}
}

func (c *client) admit(j job) bool {
	w, cfg := &c.workers, &c.s.cfg
	w.mu.Lock()
	defer w.mu.Unlock()
	hasRoom := int(c.s.inFlight.Load()) < cfg.InFlight || w.busy < max(1, cfg.ScopeInFlight/16)
	switch {
	case w.busy < cfg.ScopeInFlight && hasRoom:
		w.busy++
		c.s.inFlight.Add(1)
		w.running.Go(func() { c.work(j) })
	case len(w.waiting) < cfg.Queued:
		w.waiting = append(w.waiting, j)
	default:
		return false
	}
	c.s.stats.forwarded.Add(1)
	return true
}

// work answers a question, and then the waiting ones.
func (c *client) work(j job) {
	for more := true; more; j, more = c.nextJob() {
		ctx, cancel := context.WithDeadline(c.workers.ctx, j.q.arrived.Add(c.options().patience()))
		j.send(c.resolve(ctx, j.q))
		cancel()
	}
}

// nextJob returns the oldest waiting question. If the queue is empty, the calling worker has to end.
func (c *client) nextJob() (j job, ok bool) {
	w := &c.workers
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.waiting) == 0 {
		w.busy, w.waiting = w.busy-1, nil
		c.s.inFlight.Add(-1)
		return j, false
	}
	j, w.waiting[0] = w.waiting[0], job{}
	w.waiting = w.waiting[1:]
	return j, true
}
