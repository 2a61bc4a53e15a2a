// Package busypoll waits for epoll events. It polls instead of sleeping if the next event is likely
// to come soon, and a CPU is free. It adapts like Linux's halt polling
// (Documentation/virt/guest-halt-polling.rst).
//
// A thread that polls needs no wake-up. It yields the CPU before each poll, so a program that it
// has just woken runs at once, and is not preempted by each packet that it sends: the next poll
// finds all of them.
//
//	busypoll.go  polls while small requests and their answers follow each other closely
//	patterns.go  also for the answer to a single request, and while bulk data keeps the thread busy
//	load.go      whether a CPU is free
//	park.go      waits in Go's poller while traffic is light
package busypoll

import (
	"time"

	"golang.org/x/sys/unix"
)

const (
	// window is the longest time to poll before sleeping. A shorter wait earns one credit, and a
	// longer one halves the credit.
	window = 200 * time.Microsecond
	// minCredit is the credit that polling needs. The packets of a few requests do not earn it.
	minCredit = 16
	maxCredit = 2 * minCredit
	// maxRepeats limits the consecutive events of one descriptor. More than that indicate a stream, not requests with answers.
	maxRepeats = 16
	// tryTime is how long WaitOr calls its function between two polls. Other events wait that much longer.
	tryTime = 25 * time.Microsecond
)

// A Poller decides whether to poll from the length of its earlier waits. It is for one goroutine, and the zero value
// is ready to use.
type Poller struct {
	credit  int
	last    unix.EpollEvent
	repeats int // of last
	answers answers
	bulk    bulk
	load    load
	parking parking
}

// Wait is epoll_wait(2), with a timeout in milliseconds.
func (p *Poller) Wait(epoll int, events []unix.EpollEvent, timeout int) (n int, err error) {
	return p.WaitOr(nil, epoll, events, timeout)
}

// WaitOr is Wait for a caller that foresees the next event. Between polls it calls try, which may be nil, and it returns no
// events as soon as that reports success. Reading the right descriptor saves the call of epoll.
func (p *Poller) WaitOr(try func() bool, epoll int, events []unix.EpollEvent, timeout int) (n int, err error) {
	start := time.Now()
	var short bool
	if p.paysOff() && p.load.permits(start, hasFreeCPU) {
		n, short, err = p.poll(try, epoll, events, start)
	}
	if !short {
		n, err = p.parking.wait(epoll, events, timeout)
	}
	end := time.Now()
	waited := end.Sub(start)
	if !short {
		p.parking.record(waited)
		short = waited <= window
	}
	p.answers.record(waited, short)
	p.bulk.record(start, end)
	p.record(events[:max(n, 0)], short)
	return n, err
}

// Reset stops polling for requests until it has been earned again. Call it after packets of a stream, which
// look like requests and answers.
func (p *Poller) Reset() { p.credit, p.answers.isNext = 0, false }

// Bulk records that the caller has sent or received bulk data since the last wait.
func (p *Poller) Bulk() { p.bulk.worked = true }

func (p *Poller) paysOff() bool {
	expectsAnswer := (p.credit >= minCredit || p.answers.isDue()) && p.repeats < maxRepeats
	return expectsAnswer || p.bulk.isBusy()
}

// poll polls until it has found something or the window is over.
func (p *Poller) poll(try func() bool, epoll int, events []unix.EpollEvent, start time.Time) (n int, found bool, err error) {
	for now := start; !found && now.Sub(start) <= window; {
		_, _, _ = unix.Syscall(unix.SYS_SCHED_YIELD, 0, 0, 0) // never fails
		n, err = unix.EpollWait(epoll, events, 0)
		before := now
		now = time.Now()
		p.load.record(now, now.Sub(before), n > 0, hasFreeCPU)
		found = n != 0
		for polled := now; !found && try != nil && now.Sub(polled) < tryTime; now = time.Now() {
			if found = try(); found {
				p.repeats = 0
			}
		}
	}
	return n, found, err
}

// record records the events of a wait. short means that a poll has found them, or could have.
func (p *Poller) record(events []unix.EpollEvent, short bool) {
	if short {
		p.credit = min(p.credit+1, maxCredit)
	} else {
		p.credit /= 2
	}
	for _, ev := range events {
		if ev == p.last {
			p.repeats = min(p.repeats+1, maxRepeats)
		} else {
			p.last, p.repeats = ev, 0
		}
	}
}
