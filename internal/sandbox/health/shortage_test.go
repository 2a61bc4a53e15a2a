package health

import (
	"context"
	"fmt"
	"syscall"
	"testing"
	"time"
)

// TestShortageIsNoFailure: a probe for which the machine lacks something is logged, and does not count.
func TestShortageIsNoFailure(t *testing.T) {
	for errno, want := range map[syscall.Errno]Status{
		syscall.EMFILE: Starting, syscall.ENFILE: Starting, syscall.ENOMEM: Starting, syscall.EAGAIN: Starting, syscall.ENOENT: Unhealthy,
	} {
		ctx, cancel := context.WithCancel(t.Context())
		var last State
		probe := func(context.Context) (int, string, error) { return 0, "", fmt.Errorf("exec: %w", errno) }
		_ = Run(ctx, Config{Interval: time.Millisecond, Retries: 2}, probe, func(s State) {
			last = s
			if len(s.Log) == 3 {
				cancel()
			}
		})
		cancel()
		if last.Status != want {
			t.Errorf("%v: %s, want %s", errno, last.Status, want)
		}
	}
}
