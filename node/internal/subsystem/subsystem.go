// Package subsystem runs the parts of a node, each until it is stopped or fails.
package subsystem

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/ovnd/ovnd/internal/wakeup"
)

// A Subsystem is a part of the node that runs until it is stopped or fails. Each
// has its own context, so that they can be stopped in order.
type Subsystem struct {
	name   string
	cancel context.CancelFunc
	done   chan struct{}
	err    error // of run; valid once done is closed
}

// Start runs run in a goroutine. It takes values from ctx, but not its
// end: only Stop ends a subsystem.
func Start(ctx context.Context, name string, run func(context.Context) error) *Subsystem {
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	s := &Subsystem{name: name, cancel: cancel, done: make(chan struct{})}
	go func() {
		defer close(s.done)
		defer cancel()
		s.err = run(ctx)
	}()
	return s
}

// Done returns a channel that is closed when the subsystem has ended.
func (s *Subsystem) Done() <-chan struct{} { return s.done }

// Err returns the error with which the subsystem has ended, or nil while it runs.
func (s *Subsystem) Err() error {
	if !wakeup.Closed(s.done) {
		return nil
	}
	return s.err
}

// Stop ends the subsystem, waits for it and returns its error.
func (s *Subsystem) Stop(timeout time.Duration) error {
	s.cancel()
	select {
	case <-s.done:
		return s.err
	case <-time.After(timeout):
		return fmt.Errorf("%s: did not stop within %v", s.name, timeout)
	}
}

// AnyEnded returns a channel that is closed when the first of the subsystems ends.
func AnyEnded(list ...*Subsystem) chan struct{} {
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
