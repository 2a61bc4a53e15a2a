package busypoll

import (
	"os"
	"runtime"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

func TestPaysOff(t *testing.T) {
	// Each letter is a wait that ends with an event of that descriptor; a capital one was long.
	for waits, want := range map[string]bool{
		"ab":       true,  // requests and answers
		"aaaabbbb": true,  // of several connections
		"a":        false, // a stream
		"Ab":       false, // a request now and then
		"Ababab":   false, // three of them
	} {
		var p Poller
		polled := false
		for i := range 100 * len(waits) {
			c := waits[i%len(waits)]
			p.record([]unix.EpollEvent{{Fd: int32(c | 0x20)}}, c >= 'a')
			polled = polled || i > maxRepeats && p.paysOff()
		}
		if polled != want {
			t.Errorf("waits %q: polled %t, want %t", waits, polled, want)
		}
		if p.Reset(); p.paysOff() {
			t.Errorf("waits %q: polls after Reset", waits)
		}
	}
}

func TestPollsForAnswers(t *testing.T) {
	const us = time.Microsecond
	for name, c := range map[string]struct {
		waits []time.Duration
		want  []bool // whether each one polls
	}{
		"a near server":    {[]time.Duration{900 * us, 100 * us}, []bool{false, true}},
		"a distant server": {[]time.Duration{900 * us, 500 * us}, []bool{false, false}},
		"an idle node":     {[]time.Duration{time.Second, 100 * us}, []bool{false, false}},
	} {
		var p Poller
		for round := range 20 {
			for i, waited := range c.waits {
				if round > minQuick && p.paysOff() != c.want[i] {
					t.Fatalf("%s: wait %d polls: %t", name, i, p.paysOff())
				}
				p.answers.record(waited, waited <= window)
			}
		}
	}
}

func TestPollsWhileBusyWithBulk(t *testing.T) {
	const us = time.Microsecond
	var p Poller
	now := time.Now()
	for _, c := range []struct {
		name         string
		work, wait   time.Duration
		isBulk, want bool
	}{
		{"a fast link", 100 * us, 100 * us, true, true},
		{"a slower link", 30 * us, 100 * us, true, false},
		{"a fast link again", 100 * us, 100 * us, true, true},
		{"small packets", 100 * us, 100 * us, false, false},
	} {
		for range 200 {
			if c.isBulk {
				p.Bulk()
			}
			now = now.Add(c.work + c.wait)
			p.bulk.record(now.Add(-c.wait), now)
		}
		if p.paysOff() != c.want {
			t.Errorf("%s: polls: %t", c.name, p.paysOff())
		}
	}
}

// A thread that polls without a break still notices that it must stop.
func TestNewQuotaEndsPolling(t *testing.T) {
	var l load
	start := time.Now()
	now := start
	isFree := func() bool { return now.Equal(start) }
	for ; l.permits(now, isFree); now = now.Add(time.Millisecond) {
		if l.record(now, time.Microsecond, true, isFree); now.Sub(start) > recheckInterval {
			t.Fatal("it goes on")
		}
	}
}

// share returns the part of a minute that a thread spends in polls that are all alike. A CPU is
// free at first, when polling starts, and then, while the thread polls.
func share(first, then bool, took time.Duration, found bool) float64 {
	var l load
	var polled time.Duration
	start := time.Now()
	for now := start; now.Sub(start) < time.Minute; now = now.Add(took) {
		if l.permits(now, func() bool { return first }) {
			l.record(now.Add(took), took, found, func() bool { return then })
			polled += took
		}
	}
	return polled.Minutes()
}

func TestLoad(t *testing.T) {
	const us = time.Microsecond
	for _, c := range []struct {
		name               string
		first, then, found bool
		took               time.Duration
		least, most        float64
	}{
		{"a free CPU", true, true, false, 10 * us, 0.99, 1.01},
		{"the yield runs the receiver", true, false, true, 300 * us, 0.99, 1.01},
		{"no free CPU", false, false, true, 100 * us, 0, 0},
		{"the yield runs another program", true, false, false, 30 * us, 0.0001, 0.002},
		{"the same, but another CPU is free", true, true, false, 30 * us, 0.99, 1.01},
		{"the yield loses a time slice", true, false, true, 3000 * us, 0.0001, 0.002},
	} {
		if got := share(c.first, c.then, c.took, c.found); got < c.least || got > c.most {
			t.Errorf("%s: polled %.4f of the time, want %g to %g", c.name, got, c.least, c.most)
		}
	}
}

func TestRunnable(t *testing.T) {
	for text, want := range map[string]int{"0.20 0.18 0.12 13/80 11206\n": 13, "": 0, "0.20 0.18\n": 0} {
		if got := runnable([]byte(text)); got != want {
			t.Errorf("%q: %d runnable threads, want %d", text, got, want)
		}
	}
	if text, err := os.ReadFile("/proc/loadavg"); err != nil || runnable(text) < 1 {
		t.Errorf("/proc/loadavg has %q, error %v: want at least this thread", text, err)
	}
}

// polling returns a Poller that polls, whatever the machine's load is.
func polling() *Poller {
	return &Poller{credit: maxCredit, load: load{lastPoll: time.Now().Add(time.Hour), lastPermit: time.Now().Add(time.Hour)}}
}

// A thread that polls finds an event, and sleeps if none comes.
func TestWait(t *testing.T) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	epoll, _ := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	defer unix.Close(epoll)
	fd, _ := unix.Eventfd(1, unix.EFD_CLOEXEC)
	defer unix.Close(fd)
	if err := unix.EpollCtl(epoll, unix.EPOLL_CTL_ADD, fd, &unix.EpollEvent{Events: unix.EPOLLIN | unix.EPOLLONESHOT, Fd: 7}); err != nil {
		t.Fatal(err)
	}
	events := make([]unix.EpollEvent, 2)
	if n, err := polling().Wait(epoll, events, -1); n != 1 || events[0].Fd != 7 {
		t.Errorf("%d events %v, error %v: want that of the eventfd", n, events, err)
	}
	var before, after unix.Timespec
	unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &before)
	p := polling()
	n, _ := p.Wait(epoll, events, 200)
	unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &after)
	if used := time.Duration(after.Nano() - before.Nano()); n > 0 || used > 50*time.Millisecond || p.credit == maxCredit {
		t.Errorf("without events: %d events, %v of CPU time, credit %d", n, used, p.credit)
	}
}

// WaitOr ends with the success of its function, but events come first.
func TestWaitOr(t *testing.T) {
	epoll, _ := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	defer unix.Close(epoll)
	events := make([]unix.EpollEvent, 1)
	tries := 0
	try := func() bool { tries++; return true }
	p := polling()
	if n, err := p.WaitOr(try, epoll, events, 10_000); n != 0 || err != nil || tries != 1 || p.credit != maxCredit {
		t.Errorf("%d events, error %v, %d tries, credit %d: want one try that counts as a short wait", n, err, tries, p.credit)
	}
	fd, _ := unix.Eventfd(1, unix.EFD_CLOEXEC)
	defer unix.Close(fd)
	if err := unix.EpollCtl(epoll, unix.EPOLL_CTL_ADD, fd, &unix.EpollEvent{Events: unix.EPOLLIN}); err != nil {
		t.Fatal(err)
	}
	if n, _ := polling().WaitOr(try, epoll, events, 10_000); n != 1 || tries != 1 {
		t.Errorf("%d events, %d tries: want the event and no further try", n, tries)
	}
}
