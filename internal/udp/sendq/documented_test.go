package sendq

import (
	"errors"
	"testing"

	"github.com/ovnd/ovnd/internal/testutil/claimtest"
)

func TestLimitsAreDocumented(t *testing.T) {
	const size = ChunkLen &^ 1023 // whole KiB
	// Beyond the budget a queue has one chunk, while its user writes another.
	for _, queue := range []string{"relay-queue", "guest-queue"} {
		claimtest.Documented(t, queue, claimtest.Bytes(maxChunks*size), claimtest.Bytes(2*size))
	}
}

func TestQueuesAreLimited(t *testing.T) {
	budget := NewBudget((maxChunks + 2) * ChunkLen)
	for i, want := range []struct {
		chunks int
		err    error
	}{{maxChunks, ErrFull}, {2, ErrBudget}, {1, ErrBudget}} {
		q := Queue{Budget: budget}
		var err error
		for n := 0; n <= want.chunks && err == nil; n++ {
			var c *Chunk
			if c, err = q.Tail(ChunkLen, 0); err == nil {
				c.Frames = c.Frames[:ChunkLen]
			}
		}
		if q.len != want.chunks || !errors.Is(err, want.err) {
			t.Errorf("queue %d takes %d chunks, and then says %v; want %v", i, q.len, err, want)
		}
	}
}
