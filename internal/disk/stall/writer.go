package stall

import (
	"io"
	"sync"
)

// maxPending is the number of bytes that a Writer keeps during a stall.
const maxPending = 1 << 20

// A Writer passes a log on to W. While W stalls, it keeps the first MiB in memory, and discards later lines. It is
// safe for concurrent use.
type Writer struct {
	W     io.Writer
	guard Guard

	mu      sync.Mutex
	pending []byte
}

// Write returns when W has the line, or after [Patience].
func (w *Writer) Write(line []byte) (int, error) {
	w.mu.Lock()
	if len(w.pending) < maxPending {
		w.pending = append(w.pending, line...)
	}
	w.mu.Unlock()
	return len(line), w.guard.Do(Patience, w.flush)
}

func (w *Writer) flush() error {
	for {
		w.mu.Lock()
		lines := w.pending
		w.pending = nil
		w.mu.Unlock()
		if len(lines) == 0 {
			return nil
		}
		if len(lines) >= maxPending {
			lines = append(lines, "some lines are missing here, because the log's disk has stalled\n"...)
		}
		if _, err := w.W.Write(lines); err != nil {
			return err
		}
	}
}
