// Package delayflush flushes a buffered stream shortly after a write, so that many short lines need one system call.
package delayflush

import (
	"io"
	"sync"
	"time"
)

// delay is the time from a write to the flush.
const delay = 10 * time.Millisecond

// A Writer flushes its data shortly after the first write. Call Flush after the last one. It is safe for concurrent use.
type Writer struct {
	mu    sync.Mutex
	w     io.Writer
	flush func() error
	timer *time.Timer // nil: no data to flush
}

// New returns a Writer for a buffer and its flush. After a failed flush, the buffer's next Write has to fail too.
func New(w io.Writer, flush func() error) *Writer { return &Writer{w: w, flush: flush} }

// Write implements [io.Writer].
func (w *Writer) Write(p []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.timer == nil {
		w.timer = time.AfterFunc(delay, w.Flush)
	}
	return w.w.Write(p)
}

// Flush flushes now. Until the next Write, w does not use the buffer again.
func (w *Writer) Flush() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.timer != nil {
		w.timer.Stop()
		w.timer = nil
		_ = w.flush() // the next Write fails too
	}
}
