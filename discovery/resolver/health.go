package resolver

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/miekg/dns"

	"github.com/ovnd/ovnd/internal/proc/budget"
)

/* Dead name servers

The C library waits for a dead first server on every lookup. The node spares its clients that, but must not take a
slow name for a dead server: the company's names would then go to the second, public server, and fail there.

So while a question stays unanswered, the node probes the server with questions that need no recursion. A server is
down only if it has responded to nothing for a whole timeout. It still gets a question first, with a probe, but the
next server's turn comes after downWait. The questions that follow at once, such as for the search domains, pass it
over. Any response ends that state. */

const (
	// downWait is how long a question waits for a sign of life from a server that is down.
	downWait = 200 * time.Millisecond
	// skipTime is how long after such a wait in vain the server is passed over.
	skipTime = 500 * time.Millisecond
	// hurriedWait is downWait for other servers, if the question is in a hurry.
	hurriedWait = 1500 * time.Millisecond
	// behindTime is the longest pause between two responses of a server that works through a queue.
	behindTime = 500 * time.Millisecond
	// maxHealthRecords limits a healthTable. It grows only when resolv.conf changes.
	maxHealthRecords = 64
)

// A healthTable has a record for each name server. The zero value is ready to use.
type healthTable struct {
	mu      sync.Mutex
	servers map[netip.AddrPort]*health
}

func (t *healthTable) of(server netip.AddrPort) *health {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.servers[server] == nil {
		if t.servers == nil || len(t.servers) == maxHealthRecords {
			t.servers = make(map[netip.AddrPort]*health)
		}
		t.servers[server] = new(health)
	}
	return t.servers[server]
}

// health is what the node knows about one name server.
type health struct {
	mu           sync.Mutex
	down         bool
	probing      bool
	lastResponse time.Time
	lastAsked    time.Time    // when the question of that response was sent
	gaveUp       time.Time    // when a question last ended its wait for a sign of life
	lastAnswered dns.Question // zero: none yet
}

func (h *health) isDown() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.down
}

// givesUp reports whether the server has not responded since a time, and records that.
func (h *health) givesUp(since time.Time) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if !h.lastResponse.Before(since) {
		return false
	}
	h.gaveUp = time.Now()
	return true
}

// isBehind reports whether the server is still answering questions that are older than one sent at a time. That one is
// then queued rather than lost, and repeating it would only lengthen the queue.
func (h *health) isBehind(sent time.Time) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return time.Since(h.lastResponse) < behindTime && h.lastAsked.Before(sent)
}

// isSkipped reports whether the server is down, and has just shown that again.
func (h *health) isSkipped() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.down && time.Since(h.gaveUp) < skipTime
}

// note records the result of an exchange that began at a time. It reports whether the server has just gone down.
func (h *health) note(began time.Time, q dns.Question, err error) (wentDown bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if err == nil {
		h.lastAnswered = q
	}
	if err == nil || errors.Is(err, errNoAnswer) {
		h.down, h.lastResponse, h.lastAsked = false, time.Now(), began
	} else if h.lastResponse.Before(began) && !h.down {
		h.down, wentDown = true, true
	}
	return wentDown
}

// startProbe returns the questions of a probe, or none if a probe is under way or the server has responded since a
// time. Servers answer for localhost by themselves (RFC 6761 §6.3), and have their last answer in the cache.
func (h *health) startProbe(since time.Time) []dns.Question {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.probing || !h.lastResponse.Before(since) {
		return nil
	}
	h.probing = true
	questions := []dns.Question{{Name: localhost + ".", Qtype: dns.TypeA, Qclass: dns.ClassINET}}
	if h.lastAnswered.Name != "" {
		questions = append(questions, h.lastAnswered)
	}
	return slices.Compact(questions)
}

func (h *health) endProbe() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.probing = false
}

// waitForLife returns after how long a question gives ns up if that responds to nothing; 0: at its timeout.
func waitForLife(ns *nameServer, all []*nameServer, hurry bool) time.Duration {
	switch {
	case ns.health.isDown() && slices.ContainsFunc(all, func(other *nameServer) bool { return !other.health.isDown() }):
		return downWait
	case hurry:
		return hurriedWait
	}
	return 0
}

// askWatching asks one server, and probes it if the answer is late. For lifeWait see waitForLife.
func (c *client) askWatching(ctx context.Context, ns *nameServer, q *query, lifeWait time.Duration) (*dns.Msg, error) {
	began, probeDelay := time.Now(), min(ns.timeout/5, time.Second)
	if ns.health.isDown() {
		probeDelay = 0
	}
	defer time.AfterFunc(probeDelay, func() { c.probe(ns, began) }).Stop()
	if lifeWait > 0 {
		var giveUp context.CancelFunc
		ctx, giveUp = context.WithCancel(ctx)
		defer giveUp()
		defer time.AfterFunc(lifeWait, func() {
			if ns.health.givesUp(began) {
				giveUp()
			}
		}).Stop()
	}
	answer, err := c.exchangeNoting(ctx, ns, q)
	if isSilence(ctx, err) {
		c.s.stats.silent.Add(1)
	}
	return answer, err
}

// isSilence reports whether an exchange has failed because of the server or the way to it.
func isSilence(ctx context.Context, err error) bool {
	return err != nil && !errors.Is(err, errNoAnswer) && ctx.Err() == nil && !budget.IsShortage(err)
}

// exchangeNoting asks one server, and records what that shows about its health.
func (c *client) exchangeNoting(ctx context.Context, ns *nameServer, q *query) (*dns.Msg, error) {
	began := time.Now()
	answer, err := ns.exchange(ctx, q)
	telling := err == nil || errors.Is(err, errNoAnswer) || isSilence(ctx, err)
	if telling && ns.health.note(began, q.q, err) && !ns.isGuess {
		c.s.log.Warn("name server does not answer", "server", ns.addr, "error", err)
	}
	return answer, err
}

// probe looks for a sign of life from a server, unless there was one since a time. The probe outlasts the question
// that has caused it, so that a distant server can come back too.
func (c *client) probe(ns *nameServer, since time.Time) {
	c.workers.start(func(ctx context.Context) {
		questions := ns.health.startProbe(since)
		if len(questions) == 0 {
			return
		}
		defer ns.health.endProbe()
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		var asking sync.WaitGroup
		for _, question := range questions {
			asking.Go(func() {
				if _, err := c.exchangeNoting(ctx, ns, newQuery(question.Name, question.Qtype)); !isSilence(ctx, err) {
					cancel() // one response is enough
				}
			})
		}
		asking.Wait()
	})
}
