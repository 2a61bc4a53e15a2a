package api

import (
	"io"
	"sync"
	"time"
)

// flushDelay delays each flush, so that many short lines need one system call.
const flushDelay = 10 * time.Millisecond

// A flushWriter flushes its data flushDelay after the first write. It must be closed.
type flushWriter struct {
	mu     sync.Mutex
	w      io.Writer
	flush  func() error
	timer  *time.Timer // nil: no data to flush
	closed bool
}

func (f *flushWriter) Write(p []byte) (int, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.timer == nil {
		f.timer = time.AfterFunc(flushDelay, f.flushNow)
	}
	return f.w.Write(p)
}

func (f *flushWriter) flushNow() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.timer = nil
	if !f.closed {
		_ = f.flush() // after an error the next Write fails too
	}
}

// close flushes the remaining data. Do not write afterwards.
func (f *flushWriter) close() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.closed = true
	if f.timer != nil {
		f.timer.Stop()
		_ = f.flush() // the client has disconnected
	}
}
