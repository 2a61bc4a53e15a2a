package image

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"time"

	"github.com/ovnd/ovnd/internal/backoff"
)

// The registry library retries single requests. That cannot resume a body, honor Retry-After, report progress or be
// cancelled while it waits. So its retries are off, and a retrier repeats each step of a pull or push.

const (
	// The delay between two attempts doubles from firstRetryDelay to maxRetryDelay.
	firstRetryDelay = 200 * time.Millisecond
	maxRetryDelay   = 5 * time.Second
	// maxRetryAfter is the longest delay that a registry may ask for. A step that would have to wait longer fails.
	maxRetryAfter = time.Minute
)

// A retryLimit ends the retries of a step when it has failed both that often and for that long.
type retryLimit struct {
	attempts int
	duration time.Duration
}

var (
	noRetries = retryLimit{}
	// shortRetries is for a source that has an alternative, and for a registry that has never answered.
	shortRetries = retryLimit{attempts: 2, duration: 3 * time.Second}
	// longRetries outlasts a registry's restart. Docker makes 5 attempts in 50 s.
	longRetries = retryLimit{attempts: 5, duration: time.Minute}
)

// A transientError is a failure that a later attempt may not have. All other errors are permanent.
type transientError struct {
	error
	retryAfter   time.Duration // that the server has asked for; 0: none
	firstContact bool          // the registry has not answered any request yet
}

func (e *transientError) Unwrap() error { return e.error }

// isTransientStatus reports whether an HTTP status means that the server is busy or in trouble.
func isTransientStatus(code int) bool {
	switch code {
	case http.StatusRequestTimeout, http.StatusTooManyRequests:
		return true
	case http.StatusNotImplemented, http.StatusHTTPVersionNotSupported, http.StatusNetworkAuthenticationRequired:
		return false
	}
	return code >= http.StatusInternalServerError
}

// retryAfter returns the delay in a response's Retry-After header, or 0 without that header.
func retryAfter(h http.Header) time.Duration {
	text := h.Get("Retry-After")
	if seconds, err := strconv.ParseUint(text, 10, 31); err == nil {
		return time.Duration(seconds) * time.Second
	}
	at, err := http.ParseTime(text)
	if err != nil {
		return 0
	}
	now, err := http.ParseTime(h.Get("Date")) // the server's clock may differ from this machine's
	if err != nil {
		now = time.Now()
	}
	return max(at.Sub(now), 0)
}

// A retrier repeats one step after transient errors, with exponential backoff. It is not safe for concurrent use.
type retrier struct {
	limit  retryLimit
	report func(status string) // is called each second between two attempts
	// isMirror shortens the retries after an error status: a mirror that cannot get a layer says so for a long time.
	isMirror bool

	failures int
	since    time.Time // of the first failure
}

// do calls attempt until it succeeds, fails permanently or reaches the limit, and returns its last error.
func (r *retrier) do(ctx context.Context, attempt func() error) error {
	for {
		err := attempt()
		failure, transient := errors.AsType[*transientError](err)
		if !transient || ctx.Err() != nil {
			return err
		}
		delay, ok := r.nextDelay(ctx, failure)
		if !ok {
			if _, answered := transportError(failure); answered {
				return failure.error // it names the request, which the HTTP client's error would repeat
			}
			return err
		}
		if !r.wait(ctx, delay, failure) {
			return context.Cause(ctx)
		}
	}
}

// reset forgets the failures so far. A step calls it when it has made progress.
func (r *retrier) reset() { r.failures = 0 }

// nextDelay counts a failure, and returns the time until the next attempt, or false if the retries are used up.
func (r *retrier) nextDelay(ctx context.Context, failure *transientError) (time.Duration, bool) {
	if r.failures++; r.failures == 1 {
		r.since = time.Now()
	}
	limit := r.limit
	if _, answered := transportError(failure); (failure.firstContact || r.isMirror && answered) && limit == longRetries {
		limit = shortRetries
	}
	delay := max(backoff.Delay(firstRetryDelay, maxRetryDelay, r.failures-1), failure.retryAfter)
	exhausted := r.failures >= limit.attempts && time.Since(r.since) >= limit.duration
	deadline, hasDeadline := ctx.Deadline()
	tooLate := delay > maxRetryAfter || hasDeadline && time.Until(deadline) < delay
	return delay, !exhausted && !tooLate
}

// wait sleeps, and counts down in Docker's words. It reports false if ctx ends earlier.
func (r *retrier) wait(ctx context.Context, delay time.Duration, failure *transientError) bool {
	for ; delay > 0; delay -= time.Second {
		// The first report commits the API to the status 200, and clients tell an unreachable registry by the status.
		if !failure.firstContact {
			r.report(retryStatus(delay))
		}
		if !backoff.Sleep(ctx, min(delay, time.Second)) {
			return false
		}
	}
	return true
}

func retryStatus(delay time.Duration) string {
	if delay <= time.Second {
		return statusRetrying + "1 second"
	}
	return fmt.Sprintf("%s%d seconds", statusRetrying, (delay+time.Second-1)/time.Second)
}
