// Package eyeballs tries several ways to connect and keeps the first that works, as Happy
// Eyeballs does (RFC 8305).
package eyeballs

import (
	"context"
	"errors"
	"io"
	"strings"
	"syscall"
	"time"
)

// HeadStart is how long a way runs alone before the next one starts (RFC 8305 section 5).
const HeadStart = 250 * time.Millisecond

// A Way makes a connection. It returns soon after ctx ends. The connection outlives ctx.
type Way[C io.Closer] func(ctx context.Context) (C, error)

type result[C io.Closer] struct {
	index int
	conn  C
	err   error
}

// First returns the first connection that one of the ways makes, and closes later ones. A way
// starts when the previous one has failed or has run for HeadStart. If all fail, the error joins
// theirs in the order of the ways.
func First[C io.Closer](ctx context.Context, ways ...Way[C]) (C, error) {
	return FirstAfter(ctx, HeadStart, ways...)
}

// FirstAfter is like First with another head start.
func FirstAfter[C io.Closer](ctx context.Context, headStart time.Duration, ways ...Way[C]) (C, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	results := make(chan result[C], len(ways))
	errs := make([]error, len(ways))
	for started, failed := 0, 0; failed < len(ways); {
		var next <-chan time.Time
		if started < len(ways) {
			go func(i int, way Way[C]) {
				conn, err := way(ctx)
				results <- result[C]{i, conn, err}
			}(started, ways[started])
			started++
			next = time.After(headStart)
		}
		select {
		case <-next:
		case r := <-results:
			if r.err == nil {
				go closeRest(results, started-failed-1)
				return r.conn, nil
			}
			errs[r.index] = r.err
			failed++
			if errors.Is(r.err, syscall.ENOMEM) || errors.Is(r.err, syscall.EMFILE) {
				ways, errs = ways[:started], errs[:started] // the others would be refused too, and be counted as further refusals
			}
		}
	}
	var none C
	return none, join(errs)
}

// closeRest closes the connections of n more results.
func closeRest[C io.Closer](results <-chan result[C], n int) {
	for range n {
		if r := <-results; r.err == nil {
			_ = r.conn.Close()
		}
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
