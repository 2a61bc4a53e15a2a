package userstack

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/ovnd/ovnd/internal/wakeup"
)

// A deadline is the time after which the reads or the writes of a socket fail. The zero value has
// none.
type deadline struct {
	passed atomic.Bool // changed with mu held

	mu    sync.Mutex
	at    time.Time
	timer *time.Timer // reused: servers set a deadline for each request
}

// set replaces the deadline; the zero time removes it. When it passes, wake gets a signal. All
// calls with a time must pass the same channel.
func (d *deadline) set(t time.Time, wake chan<- struct{}) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.at = t
	d.updateLocked(wake)
}

// updateLocked sets passed and the timer. It does no harm if the timer of an earlier deadline
// calls it.
func (d *deadline) updateLocked(wake chan<- struct{}) {
	if d.timer != nil {
		d.timer.Stop()
	}
	if d.at.IsZero() {
		d.passed.Store(false)
		return
	}
	left := time.Until(d.at)
	d.passed.Store(left <= 0)
	switch {
	case left <= 0:
		wakeup.Signal(wake)
	case d.timer != nil:
		d.timer.Reset(left)
	default:
		d.timer = time.AfterFunc(left, func() {
			d.mu.Lock()
			defer d.mu.Unlock()
			d.updateLocked(wake)
		})
	}
}
