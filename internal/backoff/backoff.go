// Package backoff has exponential backoff: delays that double up to a limit. It imports only the
// standard library, because ovnet and the sandbox's shim use it.
package backoff

import (
	"context"
	"time"
)

// Delay returns first, doubled n times, up to limit. It is for callers that count their attempts.
func Delay(first, limit time.Duration, n int) time.Duration {
	for ; n > 0 && first < limit; n-- {
		first *= 2
	}
	return min(first, limit)
}

// A Backoff has the delays between the attempts of one retry loop. It is not safe for concurrent use.
type Backoff struct {
	first, limit time.Duration
	attempts     int
}

// New returns a Backoff whose delays go from first to limit.
func New(first, limit time.Duration) *Backoff { return &Backoff{first: first, limit: limit} }

// Next returns the next delay.
func (b *Backoff) Next() time.Duration {
	b.attempts++
	return Delay(b.first, b.limit, b.attempts-1)
}

// Reset makes the next delay the first one.
func (b *Backoff) Reset() { b.attempts = 0 }

// Wait sleeps for the next delay. It reports false if ctx ends earlier.
func (b *Backoff) Wait(ctx context.Context) bool { return Sleep(ctx, b.Next()) }

// Sleep sleeps for d. It reports false if ctx ends earlier.
func Sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
		return false
	}
}
