// Package stall keeps a disk that does not answer from blocking a node. No context cancels a system call on such a
// disk, so the call gets its own goroutine, and the caller stops waiting for it.
package stall

import (
	"errors"
	"sync"
	"time"
)

// Patience is how long to wait for a write if packets or gossip depend on the writer.
const Patience = 500 * time.Millisecond

// ErrStalled reports that a call has not returned in time.
var ErrStalled = errors.New("the disk does not answer")

// A Guard runs one call at a time, so a stalled disk takes only one thread. The zero value is ready, and its methods
// are safe for concurrent use.
type Guard struct {
	mu    sync.Mutex
	done  chan struct{} // closed when the running call returns; nil: none runs
	began time.Time
}

// Do returns the result of f, or [ErrStalled] as soon as the running call has taken longer than patience. If that
// call is f, it goes on. If it is an earlier one, f is never called.
func (g *Guard) Do(patience time.Duration, f func() error) error {
	var err error
	for {
		done, isOwn := g.start(func() { err = f() })
		select {
		case <-done:
			if isOwn {
				return err
			}
		case <-time.After(patience - g.Age()):
			return ErrStalled
		}
	}
}

// start starts f unless another call runs. done belongs to the call that runs then.
func (g *Guard) start(f func()) (done <-chan struct{}, started bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.done != nil {
		return g.done, false
	}
	g.done, g.began = make(chan struct{}), time.Now()
	go func() {
		f()
		g.mu.Lock()
		defer g.mu.Unlock()
		close(g.done)
		g.done = nil
	}()
	return g.done, true
}

// Age returns how long the running call has taken so far, or 0 if none runs.
func (g *Guard) Age() time.Duration {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.done == nil {
		return 0
	}
	return time.Since(g.began)
}
