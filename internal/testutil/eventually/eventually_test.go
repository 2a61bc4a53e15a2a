package eventually

import (
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"
)

// A recorder keeps the message of a failure.
type recorder struct {
	testing.TB
	failure string
}

func (r *recorder) Fatalf(format string, args ...any) { r.failure = fmt.Sprintf(format, args...) }

func TestEventIsSeenSoon(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for after, delay := range map[time.Duration]time.Duration{0: 0, 8 * time.Millisecond: 2 * time.Millisecond, time.Minute: 50 * time.Millisecond} {
			began := time.Now()
			True(t, "the time", func() bool { return time.Since(began) >= after })
			if took := time.Since(began); took < after || took > after+delay {
				t.Errorf("an event after %v was seen after %v", after, took)
			}
		}
	})
}

func TestFailureNamesConditionAndCause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := &recorder{TB: t}
		True(r, "a peer", func() bool { return false })
		if want := "not within 3m0s: a peer"; r.failure != want {
			t.Errorf("the failure is %q, want %q", r.failure, want)
		}
		Within(time.Second).NoError(r, "a reply", func() error { return errors.New("refused") })
		if want := "not within 1s: a reply: refused"; r.failure != want {
			t.Errorf("the failure is %q, want %q", r.failure, want)
		}
	})
}

func TestPauseBeyondTheLimitIsNoFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		Within(time.Second).True(t, "an event during the pause", func() bool {
			defer time.Sleep(2 * time.Second)
			return time.Since(began) > 0
		})
	})
}
