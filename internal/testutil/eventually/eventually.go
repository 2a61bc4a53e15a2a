// Package eventually lets a test wait for a condition, in real time or in the virtual time of package synctest.
//
// Wait for the very value that the test asserts, not for an event that usually comes with it. The time limit
// only detects a hang: assert durations in virtual time.
package eventually

import (
	"errors"
	"testing"
	"time"
)

// Patience is the default time limit. The slowest event, a swarm's recovery from a dead node, takes a minute.
const Patience = 3 * time.Minute

// True waits until cond returns true, and ends the test if it does not within [Patience]. what names the condition.
func True(tb testing.TB, what string, cond func() bool) {
	tb.Helper()
	Within(Patience).True(tb, what, cond)
}

// NoError is [True] for a condition that says why it does not hold. A failure shows the last error.
func NoError(tb testing.TB, what string, cond func() error) {
	tb.Helper()
	Within(Patience).NoError(tb, what, cond)
}

// Within is another time limit than [Patience].
type Within time.Duration

var errFalse = errors.New("the condition is false")

// True is [True] with this limit.
func (w Within) True(tb testing.TB, what string, cond func() bool) {
	tb.Helper()
	if !w.Holds(cond) {
		tb.Fatalf("not within %v: %s", time.Duration(w), what)
	}
}

// NoError is [NoError] with this limit.
func (w Within) NoError(tb testing.TB, what string, cond func() error) {
	tb.Helper()
	if err := w.Poll(cond); err != nil {
		tb.Fatalf("not within %v: %s: %v", time.Duration(w), what, err)
	}
}

// Holds reports whether cond returns true within the limit. It is for callers that report the failure themselves.
func (w Within) Holds(cond func() bool) bool {
	return w.Poll(func() error {
		if !cond() {
			return errFalse
		}
		return nil
	}) == nil
}

// Poll calls cond until it returns nil or the limit has passed, and returns its last result. The last call begins
// after the limit, so that a process that was stopped meanwhile does not fail on what it saw before.
func (w Within) Poll(cond func() error) error {
	began := time.Now()
	for {
		asked := time.Now()
		waited := asked.Sub(began)
		if err := cond(); err == nil || waited >= time.Duration(w) {
			return err
		}
		time.Sleep(pause(waited, time.Since(asked)))
	}
}

// pause returns the time until the next attempt. It grows with the wait, so that quick events are seen quickly. It
// also grows with an attempt's cost: a condition that starts a command uses the CPU time that would fulfil it.
func pause(waited, cost time.Duration) time.Duration {
	return max(time.Millisecond, min(waited/4, 50*time.Millisecond), min(10*cost, 300*time.Millisecond))
}
