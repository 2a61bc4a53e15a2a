package build

import (
	"context"
	"sync"
)

// turns lets one build at a time work on a key. The zero value is ready.
type turns struct {
	busy sync.Map // a channel that is closed at the end of the turn, by key
}

// take waits until no other build has the key.
func (t *turns) take(ctx context.Context, key string) (release func(), err error) {
	for own := make(chan struct{}); ; {
		other, taken := t.busy.LoadOrStore(key, own)
		if !taken {
			return func() { t.busy.Delete(key); close(own) }, nil
		}
		select {
		case <-other.(chan struct{}):
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
}
