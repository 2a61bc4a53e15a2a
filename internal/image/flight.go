package image

import (
	"context"
	"sync"
)

// flights lets concurrent callers with the same key share one execution. Unlike
// with singleflight, a caller whose context ends returns at once and does not
// affect the others. The work is cancelled when no caller waits for it any more.
type flights struct {
	mu sync.Mutex
	m  map[string]*flight
}

type flight struct {
	waiting   int
	cancelled bool
	cancel    context.CancelFunc
	done      chan struct{}
	err       error // written before done is closed
}

// do runs work, or waits for a running execution with the same key. If that was cancelled,
// do runs work after its end.
func (fs *flights) do(ctx context.Context, key string, work func(context.Context) error) error {
	for {
		f, joined := fs.join(ctx, key, work)
		select {
		case <-f.done:
			if joined {
				return f.err
			}
		case <-ctx.Done():
			if joined {
				fs.leave(f)
			}
			return context.Cause(ctx)
		}
	}
}

// join returns the execution for key, which it starts if there is none. joined is false if
// the execution was cancelled and is about to end.
func (fs *flights) join(ctx context.Context, key string, work func(context.Context) error) (f *flight, joined bool) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	f = fs.m[key]
	if f == nil {
		f = fs.startLocked(ctx, key, work)
	}
	if !f.cancelled {
		f.waiting++
	}
	return f, !f.cancelled
}

func (fs *flights) leave(f *flight) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	f.waiting--
	if f.waiting == 0 {
		f.cancelled = true
		f.cancel()
	}
}

// startLocked runs work in a goroutine.
func (fs *flights) startLocked(ctx context.Context, key string, work func(context.Context) error) *flight {
	if fs.m == nil {
		fs.m = make(map[string]*flight)
	}
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	f := &flight{cancel: cancel, done: make(chan struct{})}
	fs.m[key] = f
	go func() {
		defer cancel()
		f.err = work(ctx)
		fs.mu.Lock()
		delete(fs.m, key)
		fs.mu.Unlock()
		close(f.done)
	}()
	return f
}
