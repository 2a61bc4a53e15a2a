package netstack

import (
	"sync"
	"sync/atomic"
)

// maxIdleWorkers is the maximum number of goroutines that wait for the next job.
const maxIdleWorkers = 32

// A pool runs short jobs on goroutines that it reuses. Calls into gVisor need a large
// stack, which a new goroutine would have to grow each time.
type pool struct {
	jobs chan job // unbuffered: a send succeeds only if a worker is idle
	idle atomic.Int32
	done chan struct{}
	work *sync.WaitGroup // counts the workers
}

// A job is run once by a pool or an [eventLoop].
type job interface{ run() }

// A jobFunc is a function as a job.
type jobFunc func()

func (f jobFunc) run() { f() }

func newPool(work *sync.WaitGroup) *pool {
	return &pool{jobs: make(chan job), done: make(chan struct{}), work: work}
}

// start runs j on another goroutine. It never blocks. A nil pool starts a goroutine for each job.
func (p *pool) start(j job) {
	if p == nil {
		go j.run()
		return
	}
	select {
	case p.jobs <- j:
	default:
		p.work.Go(func() { p.worker(j) })
	}
}

// worker runs j, then other jobs until the pool is closed or has enough idle workers.
func (p *pool) worker(j job) {
	for {
		j.run()
		if p.idle.Add(1) > maxIdleWorkers {
			p.idle.Add(-1)
			return
		}
		select {
		case j = <-p.jobs:
			p.idle.Add(-1)
		case <-p.done:
			return
		}
	}
}

// close ends idle workers at once, and busy ones after their job.
func (p *pool) close() { close(p.done) }
