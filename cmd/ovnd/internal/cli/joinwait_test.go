//go:build linux

package cli

import (
	"net"
	"testing"
	"time"
)

// A writerFunc is an io.Writer.
type writerFunc func(p []byte) (int, error)

func (f writerFunc) Write(p []byte) (int, error) { return f(p) }

// A node that has to wait for its manager soon says which one, and why.
func TestWaitingForManager(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	absent := l.Addr().String()
	_ = l.Close()
	printed := make(chan string, 1)
	c := &CLI{Err: writerFunc(func(p []byte) (int, error) {
		printed <- string(p)
		return len(p), nil
	})}
	if err := c.WhileJoining(t.Context(), absent, func() error { return nil }); err != nil || len(printed) > 0 {
		t.Errorf("%v, and a quick join prints %d messages", err, len(printed))
	}
	_ = c.WhileJoining(t.Context(), absent, func() error {
		select {
		case got := <-printed:
			if want := "Waiting for the manager at " + absent + ", which does not answer yet (connect: connection refused)\n"; got != want {
				t.Errorf("%q, want %q", got, want)
			}
		case <-time.After(time.Minute):
			t.Error("nothing is printed")
		}
		return nil
	})
}
