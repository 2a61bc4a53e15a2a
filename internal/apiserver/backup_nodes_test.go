package apiserver

import (
	"context"
	"errors"
	"io"
	"testing"
	"testing/synctest"
)

// Containers are paused during a copy, so neither end waits for the other without a limit.
func TestStalledCopyEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, reading := range []bool{true, false} {
			ctx, cancel := context.WithCancelCause(t.Context())
			r, w := io.Pipe()
			context.AfterFunc(ctx, func() { r.Close() })
			if reading {
				watchedReader{r, cancel}.Read(make([]byte, 1))
			} else {
				watchedWriter{w, cancel}.Write(make([]byte, 1))
			}
			if err := context.Cause(ctx); !errors.Is(err, errStalled) {
				t.Errorf("reading %v: %v", reading, err)
			}
		}
	})
}
