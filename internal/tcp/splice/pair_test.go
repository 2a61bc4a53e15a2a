package splice

import (
	"errors"
	"io"
	"net"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

// A fakeEnd records what its peer sees.
type fakeEnd struct{ events chan string }

func newFakeEnd() fakeEnd { return fakeEnd{make(chan string, 10)} }

func (e fakeEnd) CloseWrite() error { e.events <- "fin "; return nil }
func (e fakeEnd) Close() error      { e.events <- "close "; return nil }
func (e fakeEnd) Reset()            { e.events <- "reset " }

func (e fakeEnd) seen() (all string) {
	for len(e.events) > 0 {
		all += <-e.events
	}
	return all
}

// In each case the direction to B ends first. A is told how B has ended.
func TestRules(t *testing.T) {
	const reset = "reset close "
	stuck := errors.New("the direction waits for A to read")
	for name, test := range map[string]struct {
		toB, toA error
		a, b     string
	}{
		"both end":                    {io.EOF, io.EOF, "close ", "fin close "},
		"a half-close has no limit":   {io.EOF, stuck, "", "fin "},
		"A fails":                     {syscall.ECONNRESET, net.ErrClosed, reset, reset},
		"B fails after a half-close":  {io.EOF, syscall.ECONNRESET, reset, "fin " + reset},
		"B has ended, and closes":     {WriteError{syscall.EPIPE}, io.EOF, "fin " + reset, reset},
		"a write takes B's reset":     {WriteError{syscall.ECONNRESET}, io.EOF, reset, reset},
		"a write takes B's timeout":   {WriteError{syscall.ETIMEDOUT}, io.EOF, reset, reset},
		"a write takes an ICMP error": {WriteError{syscall.EHOSTUNREACH}, io.EOF, reset, reset},
		"A does not read B's rest":    {WriteError{syscall.EPIPE}, stuck, reset, reset},
	} {
		synctest.Test(t, func(t *testing.T) {
			a, b := newFakeEnd(), newFakeEnd()
			p := &Pair{A: a, B: b}
			p.Finish(SideB, test.toB)
			if _, writeFailed := errors.AsType[WriteError](test.toB); writeFailed && p.Closed() {
				t.Errorf("%s: closed before B's data was passed on", name)
			}
			if !errors.Is(test.toA, stuck) && !p.Finish(SideA, test.toA) {
				t.Errorf("%s: the second direction is not the last", name)
			}
			time.Sleep(time.Hour)
			if gotA, gotB := a.seen(), b.seen(); gotA != test.a || gotB != test.b {
				t.Errorf("%s: A saw %q and B %q, want %q and %q", name, gotA, gotB, test.a, test.b)
			}
		})
	}
}
