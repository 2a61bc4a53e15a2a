package node

import (
	"context"
	"fmt"
	"sync"
	"time"
)

// A subsystem is a part of the node that runs until it is stopped or fails. Each
// has its own context, so that they can be stopped in order.
type subsystem struct {
	name   string
	cancel context.CancelFunc
	done   chan struct{}
	err    error // of run; valid once done is closed
}

// startSubsystem runs run in a goroutine. It takes values from ctx, but not its
// end: only stop ends a subsystem.
func startSubsystem(ctx context.Context, name string, run func(context.Context) error) *subsystem {
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	s := &subsystem{name: name, cancel: cancel, done: make(chan struct{})}
	go func() {
		defer close(s.done)
		defer cancel()
		s.err = run(ctx)
	}()
	return s
}

// Done returns a channel that is closed when the subsystem has ended.
func (s *subsystem) Done() <-chan struct{} { return s.done }

// Err returns the error with which the subsystem has ended, or nil while it runs.
func (s *subsystem) Err() error {
	if !closed(s.done) {
		return nil
	}
	return s.err
}

// stop ends the subsystem, waits for it and returns its error.
func (s *subsystem) stop(timeout time.Duration) error {
	s.cancel()
	select {
	case <-s.done:
		return s.err
	case <-time.After(timeout):
		return fmt.Errorf("%s: did not stop within %v", s.name, timeout)
	}
}

// anyEnded returns a channel that is closed when the first of the subsystems ends.
func anyEnded(list ...*subsystem) chan struct{} {
	ended := make(chan struct{})
	var once sync.Once
	for _, s := range list {
		go func() {
			<-s.done
			once.Do(func() { close(ended) })
		}()
	}
	return ended
}

// closed reports whether c is closed.
func closed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}
