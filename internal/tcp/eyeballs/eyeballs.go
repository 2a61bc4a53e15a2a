// Package eyeballs tries several ways to connect and keeps the first that works, as Happy
// Eyeballs does (RFC 8305). [First] runs each way in a goroutine. The load balancer of a node, whose dials need no
// goroutines, uses [Race] directly.
package eyeballs

import (
	"context"
	"errors"
	"io"
	"strings"
	"syscall"
	"time"

	"github.com/ovnd/ovnd/internal/wakeup"
)

// HeadStart is how long a way runs alone before the next one starts (RFC 8305 section 5).
const HeadStart = 250 * time.Millisecond

// In [FirstOfMany], once patientFailures ways have failed and patience has passed, each failure starts fanOut ways.
const patientFailures, patience, fanOut = 8, time.Second, 8

// In [FirstOfMany], a way has slowHeadStart once manyWaiting ways wait: the dialer's own line may be down. The time is no
// multiple of HeadStart, so that the SYNs of new ways do not leave together with the retransmissions of earlier ones.
const manyWaiting, slowHeadStart = 8, 900 * time.Millisecond

// A Way makes a connection. It returns soon after ctx ends. The connection outlives ctx.
type Way[C io.Closer] func(ctx context.Context) (C, error)

// First returns the first connection that one of the ways makes, and closes later ones. A way starts when the previous
// one has failed or has run for HeadStart. If all fail, the error joins theirs in the order of the ways.
func First[C io.Closer](ctx context.Context, ways ...Way[C]) (C, error) {
	return first(ctx, HeadStart, 0, ways)
}

// FirstOf is [First] for one way of dialing several addresses, which it tries in order.
func FirstOf[A any, C io.Closer](ctx context.Context, addrs []A, dial func(context.Context, A) (C, error)) (C, error) {
	return First(ctx, waysTo(addrs, dial)...)
}

// FirstOfMany is like [FirstOf], but after many failures it starts several ways together. So a far service with hundreds
// of tasks refuses within a few more round trips. The price is that servers also accept the tries that lose.
func FirstOfMany[A any, C io.Closer](ctx context.Context, headStart time.Duration, addrs []A, dial func(context.Context, A) (C, error)) (C, error) {
	return first(ctx, headStart, fanOut, waysTo(addrs, dial))
}

func waysTo[A any, C io.Closer](addrs []A, dial func(context.Context, A) (C, error)) []Way[C] {
	ways := make([]Way[C], len(addrs))
	for i, addr := range addrs {
		ways[i] = func(ctx context.Context) (C, error) { return dial(ctx, addr) }
	}
	return ways
}

func first[C io.Closer](ctx context.Context, headStart time.Duration, fanOut int, ways []Way[C]) (C, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if len(ways) == 1 {
		return ways[0](ctx)
	}
	d := &wayDialer[C]{ctx: ctx, headStart: headStart, fanOut: fanOut, waiting: ways, began: time.Now()}
	d.Race = NewRace(d, len(ways))
	won, ok := d.Run(nil, nil) // the ways report the end of ctx in their own words
	if !ok {
		errs := make([]error, len(d.started))
		for i, t := range d.started {
			errs[i] = t.err
		}
		var none C
		return none, join(errs)
	}
	for _, t := range d.Tries {
		go t.discard()
	}
	return won.conn, nil
}

// A wayDialer is the [Dialer] that runs each [Way] in a goroutine.
type wayDialer[C io.Closer] struct {
	Race[*wayTry[C]]
	ctx               context.Context
	headStart         time.Duration
	fanOut            int
	waiting           []Way[C]
	started           []*wayTry[C]
	began             time.Time
	failures, hurried int // the ways up to number hurried start without waiting
}

type wayTry[C io.Closer] struct {
	done chan struct{} // closed when conn and err are set
	conn C
	err  error
}

func (d *wayDialer[C]) HasMore() bool       { return len(d.waiting) > 0 }
func (d *wayDialer[C]) Deadline() time.Time { return time.Time{} }

func (d *wayDialer[C]) Start(now time.Time) {
	way, t := d.waiting[0], &wayTry[C]{done: make(chan struct{})}
	d.waiting, d.started = d.waiting[1:], append(d.started, t)
	d.Add(t, now.Add(d.headStart))
	if len(d.started) < d.hurried {
		d.Due = now
	} else if d.fanOut > 0 && len(d.Tries) >= manyWaiting {
		d.Due = now.Add(max(d.headStart, slowHeadStart))
	}
	go func() {
		t.conn, t.err = way(d.ctx)
		close(t.done)
		d.Notify()
	}()
}

func (d *wayDialer[C]) Check(t *wayTry[C], now time.Time) State {
	switch {
	case !wakeup.Closed(t.done):
		return Running
	case t.err == nil:
		return Connected
	case d.ctx.Err() != nil, errors.Is(t.err, syscall.ENOMEM), errors.Is(t.err, syscall.EMFILE):
		d.waiting = nil // the other ways would fail too, and a shortage would count as several refusals
	}
	if d.failures++; d.failures >= patientFailures && now.Sub(d.began) >= patience {
		d.hurried = max(d.hurried, len(d.started)) + d.fanOut
	}
	return Failed
}

// discard closes the connection of a try that has lost.
func (t *wayTry[C]) discard() {
	if <-t.done; t.err == nil {
		_ = t.conn.Close()
	}
}

// joined is a list of errors whose text has one line.
type joined []error

func join(errs []error) error {
	switch len(errs) {
	case 0:
		return errors.New("no address to connect to")
	case 1:
		return errs[0]
	}
	return joined(errs)
}

func (j joined) Unwrap() []error { return j }

func (j joined) Error() string {
	texts := make([]string, len(j))
	for i, err := range j {
		texts[i] = err.Error()
	}
	return strings.Join(texts, "; ")
}
