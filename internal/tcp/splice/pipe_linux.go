package splice

import (
	"sync"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/proc/budget"
)

// maxPipes is the maximum number of pipes: half of what the kernel allows a user at this size (pipe-user-pages-soft).
// Other connections copy through buffers.
const maxPipes = 32

// pipes carry data from one socket to another without copying it (splice(2)).
var pipes pipePool

// A pipePool lends empty pipes.
type pipePool struct {
	mu   sync.Mutex
	free []*pipe
	made int
}

// A pipe has two non-blocking ends.
type pipe struct{ read, write int }

// get returns a pipe, or nil if there are too many or the process is short of
// descriptors.
func (p *pipePool) get() *pipe {
	p.mu.Lock()
	defer p.mu.Unlock()
	if last := len(p.free) - 1; last >= 0 {
		next := p.free[last]
		p.free = p.free[:last]
		return next
	}
	var fds [2]int
	if p.made == maxPipes || unix.Pipe2(fds[:], unix.O_NONBLOCK|unix.O_CLOEXEC) != nil {
		return nil
	}
	if max(fds[0], fds[1]) >= budget.Published.Limit() {
		_ = unix.Close(fds[0])
		_ = unix.Close(fds[1])
		return nil
	}
	// If the limit is lower, the pipe stays smaller.
	_, _ = unix.FcntlInt(uintptr(fds[0]), unix.F_SETPIPE_SZ, pipeSize)
	p.made++
	return &pipe{fds[0], fds[1]}
}

// put returns a pipe to the pool. left is the number of bytes that are still in the pipe: unless it is 0, put closes the pipe.
func (p *pipePool) put(back *pipe, left int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if left == 0 {
		p.free = append(p.free, back)
		return
	}
	p.made--
	_ = unix.Close(back.read)
	_ = unix.Close(back.write)
}
