package dataplane

import (
	"runtime"
	"sync/atomic"

	"golang.org/x/sys/unix"
)

// An epoch tells writers whether a reader may still use a table that was replaced
// (epoch-based reclamation): its counter is odd while the reader handles a batch.
type epoch struct {
	seq atomic.Uint64
	_   [56]byte
}

func (e *epoch) enter() { e.seq.Add(1) }
func (e *epoch) leave() { e.seq.Add(1) }

// waitForReaders returns once no reader uses a table that was replaced before the
// call. A batch takes microseconds, so it polls.
//
// It sleeps in the kernel, because it holds the switch's mutex. Under testing/synctest a timer of Go would never fire
// while another goroutine waits for that mutex.
func (s *Switch) waitForReaders() {
	for i := range s.epochs {
		e := &s.epochs[i]
		for seq := e.seq.Load(); seq&1 != 0 && e.seq.Load() == seq; {
			runtime.Gosched() // the reader may be waiting for this thread's P
			_ = unix.Nanosleep(&unix.Timespec{Nsec: 20_000}, nil)
		}
	}
}
