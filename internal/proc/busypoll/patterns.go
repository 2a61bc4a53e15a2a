package busypoll

import "time"

// An answers tracks single requests, which are too rare to earn the credit for polling. After a long
// wait a request arrives, and the thread passes it on. If the next wait has lately been short, then it is the
// wait for the answer, and polling saves a wake-up at little cost. A distant server makes
// that wait long too, so the thread never polls for it.
type answers struct {
	isNext bool // the next wait follows a request
	quick  int  // rises with each answer that came within the window, and is halved by any other
}

const minQuick = 4

func (a *answers) isDue() bool { return a.isNext && a.quick >= minQuick }

// record records a wait. After a very long one the node counts as idle, and does not poll.
func (a *answers) record(waited time.Duration, short bool) {
	switch {
	case a.isNext && short:
		a.quick = min(a.quick+1, 2*minQuick)
	case a.isNext:
		a.quick /= 2
	}
	a.isNext = !short && waited < longWait
}

// A bulk tracks whether bulk data keeps the thread busy. Small socket buffers limit a flow to a few
// super-packets for each round trip, so on a fast link every wake-up costs throughput. On a slower link
// the thread mostly waits, and polling would only burn a CPU. So work on bulk data earns time, and all waits spend it.
type bulk struct {
	woke   time.Time // the end of the last wait
	worked bool      // on bulk data, since then
	earned time.Duration
}

const (
	// waitsPerWork is the time that work earns: the thread polls while it works for a third of its time.
	waitsPerWork = 2
	minEarned    = 4 * time.Millisecond
)

func (b *bulk) isBusy() bool { return b.earned >= minEarned }

// record records a wait, and the work before it. Work that took longer than a time slice must have been preempted.
func (b *bulk) record(start, end time.Time) {
	if b.worked {
		b.earned += waitsPerWork * min(start.Sub(b.woke), timeSlice)
	}
	b.earned = min(max(b.earned-end.Sub(start), 0), 2*minEarned)
	b.woke, b.worked = end, false
}
