package wire

import (
	"slices"
	"sync"
	"time"
)

// maxUnanswered limits the pings whose times a link remembers. One more replaces the oldest.
const maxUnanswered = 256

// pings has the times of the unanswered pings. Pongs are empty, but arrive in the same order.
type pings struct {
	mu   sync.Mutex
	sent []int64
}

func (p *pings) add(now int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.sent) == maxUnanswered {
		p.sent = slices.Delete(p.sent, 0, 1)
	}
	p.sent = append(p.sent, now)
}

// answer removes the oldest ping, and returns its age. It reports false if no ping is outstanding.
func (p *pings) answer(now int64) (roundTrip time.Duration, ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.sent) == 0 {
		return 0, false
	}
	roundTrip = time.Duration(now - p.sent[0])
	p.sent = slices.Delete(p.sent, 0, 1)
	return roundTrip, true
}

// Ping asks the manager for a sign of life. It blocks like Write.
func (l *Link) Ping() error {
	l.pings.add(l.now())
	return l.write(appendHeader(nil, framePing, 0))
}

// Unanswered returns the number of pings that wait for their pongs.
func (l *Link) Unanswered() int {
	l.pings.mu.Lock()
	defer l.pings.mu.Unlock()
	return len(l.pings.sent)
}

// RoundTrip returns the time that the last ping took, or 0.
func (l *Link) RoundTrip() time.Duration { return time.Duration(l.roundTrip.Load()) }

func (l *Link) handlePong() {
	roundTrip, ok := l.pings.answer(l.now())
	if !ok {
		return
	}
	l.roundTrip.Store(int64(roundTrip))
	l.queue.observeRTT(roundTrip)
	if l.cfg.Pong != nil {
		l.cfg.Pong(roundTrip)
	}
}
