package eyeballs

import (
	"slices"
	"time"

	"github.com/ovnd/ovnd/internal/wakeup"
)

// A State says how far a try has come.
type State uint8

// The states of a try.
const (
	Running State = iota
	Failed
	Connected
)

// A Dialer makes the tries of one [Race]. T is a dial in progress.
type Dialer[T any] interface {
	// HasMore reports whether a try may be left to start.
	HasMore() bool
	// Start starts the next try, and passes it to [Race.Add]. The try calls [Race.Notify] when it ends.
	Start(now time.Time)
	// Check returns the state of a try. The race forgets a try that is no longer Running.
	Check(try T, now time.Time) State
	// Deadline returns when the first of the running tries times out, or the zero time.
	Deadline() time.Time
}

// A Race starts tries one after the other until one connects. The next try starts when an earlier one has failed, or
// when the latest one has had its head start. A Race starts no goroutine, and only Notify is safe for concurrent use.
type Race[T any] struct {
	Tries []T           // the running tries, oldest first
	Due   time.Time     // when the next try starts
	Wake  chan struct{} // a try has ended

	dialer Dialer[T]
	limit  int
}

// NewRace returns a race in which at most limit tries run at the same time.
func NewRace[T any](dialer Dialer[T], limit int) Race[T] {
	return Race[T]{dialer: dialer, limit: limit, Wake: make(chan struct{}, 1)}
}

// Run returns the first try that connects. ok is false if all tries have failed, or if one of the two channels, which
// may be nil, is closed. The caller has to end the tries that remain in Tries.
func (r *Race[T]) Run(canceled, closed <-chan struct{}) (won T, ok bool) {
	timer := time.NewTimer(0)
	defer timer.Stop()
	for !ok {
		r.StartDue(time.Now())
		if won, ok = r.Reap(time.Now()); ok || len(r.Tries) == 0 && !r.dialer.HasMore() {
			break
		}
		if len(r.Tries) == 0 {
			continue
		}
		timer.Stop()
		if next := r.nextEvent(); !next.IsZero() {
			timer.Reset(time.Until(next))
		}
		select {
		case <-r.Wake:
		case <-timer.C:
		case <-canceled:
			return won, false
		case <-closed:
			return won, false
		}
		won, ok = r.Reap(time.Now())
	}
	return won, ok
}

// Add records a try that has started. Its head start lasts until due.
func (r *Race[T]) Add(try T, due time.Time) { r.Tries, r.Due = append(r.Tries, try), due }

// Notify tells the race that a try has ended.
func (r *Race[T]) Notify() { wakeup.Signal(r.Wake) }

// StartDue starts the next try if its time has come.
func (r *Race[T]) StartDue(now time.Time) {
	for r.IsDue(now) {
		r.dialer.Start(now)
	}
}

// IsDue reports whether it is time to start the next try.
func (r *Race[T]) IsDue(now time.Time) bool { return r.mayStart() && !now.Before(r.Due) }

func (r *Race[T]) mayStart() bool { return r.dialer.HasMore() && len(r.Tries) < r.limit }

// nextEvent returns when the next try starts or a running one times out, or the zero time.
func (r *Race[T]) nextEvent() time.Time {
	next := r.dialer.Deadline()
	if r.mayStart() && (next.IsZero() || r.Due.Before(next)) {
		return r.Due
	}
	return next
}

// Reap removes the tries that have failed, and the first one that has connected, which it returns.
func (r *Race[T]) Reap(now time.Time) (won T, ok bool) {
	r.Tries = slices.DeleteFunc(r.Tries, func(try T) bool {
		if ok {
			return false
		}
		state := r.dialer.Check(try, now)
		switch state {
		case Failed:
			r.Due = now
		case Connected:
			won, ok = try, true
		}
		return state != Running
	})
	return won, ok
}
