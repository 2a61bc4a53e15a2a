package busypoll

import (
	"bytes"
	"runtime"
	"strconv"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
	"golang.org/x/time/rate"

	"github.com/ovnd/ovnd/internal/proc/allowance"
)

const (
	// Polling starts only if no thread of the machine waits for a CPU. That is checked at most once
	// in checkInterval, and again after idleTimeout without a poll. It is also checked after
	// each recheckInterval, because the process may get a CPU quota while it polls.
	checkInterval   = time.Millisecond
	idleTimeout     = 20 * time.Millisecond
	recheckInterval = time.Second

	// A poll is lost time if its yield has run another thread that caused no event, which takes
	// longer than threadSwitch, or has given a whole timeSlice away.
	threadSwitch = 10 * time.Microsecond
	timeSlice    = time.Millisecond
	// maxLost is the lost time at which polling pauses. Other polls make up for an eighth of their time,
	// and a free CPU for all of it: the scheduler will soon move a thread there.
	maxLost = 4 * time.Millisecond

	// Pauses have exponential backoff, which starts again after polls of calmTime in all.
	minPause = 20 * time.Millisecond
	maxPause = 5 * time.Second
	calmTime = 100 * time.Millisecond
)

// A load tracks whether polling takes a CPU from other threads.
type load struct {
	lastPoll    time.Time
	lastPermit  time.Time
	lastCheck   time.Time
	lost        time.Duration
	calm        time.Duration // spent in polls that lost nothing, since the last pause
	pause       time.Duration // the last one
	pausedUntil time.Time
}

// permits reports whether a thread may poll. Before polling starts or resumes, it asks isFree.
func (l *load) permits(now time.Time, isFree func() bool) bool {
	switch {
	case now.Before(l.pausedUntil):
		return false
	case now.Sub(l.lastPoll) < idleTimeout && now.Sub(l.lastPermit) < recheckInterval:
		return true
	case isFree():
		l.lastPermit = now
		return true
	}
	l.pausedUntil = now.Add(checkInterval)
	return false
}

// record records a yield and a poll that have just ended, and whether the poll has found events.
func (l *load) record(now time.Time, took time.Duration, found bool, isFree func() bool) {
	l.lastPoll = now
	limit := threadSwitch
	if found {
		limit = timeSlice
	}
	if took <= limit {
		l.lost = max(l.lost-took/8, 0)
		l.calm += took
		return
	}
	l.lost += took
	if now.Sub(l.lastCheck) >= checkInterval {
		l.lastCheck = now
		if isFree() {
			l.lost = 0
		}
	}
	if l.lost < maxLost {
		return
	}
	if l.calm >= calmTime {
		l.pause = 0
	}
	l.pause = min(max(4*l.pause, minPause), maxPause)
	l.pausedUntil, l.lost, l.calm = now.Add(l.pause), 0, 0
}

// hasFreeCPU reports whether the machine has no more runnable threads than this process has CPUs.
// It returns false if it cannot tell, and under a CPU quota, which polling would use up.
func hasFreeCPU() bool {
	if hasQuota() {
		return false
	}
	fd, err := unix.Open("/proc/loadavg", unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return false
	}
	defer func() { _ = unix.Close(fd) }()
	var buf [128]byte
	n, err := unix.Read(fd, buf[:])
	if err != nil {
		return false
	}
	threads := runnable(buf[:n])
	return threads > 0 && threads <= runtime.NumCPU()
}

var (
	quotaReading = rate.Sometimes{Interval: time.Minute}
	isLimited    atomic.Bool
)

func hasQuota() bool {
	quotaReading.Do(func() { isLimited.Store(allowance.CPUQuota() < float64(runtime.NumCPU())) })
	return isLimited.Load()
}

// runnable returns the count of runnable threads in proc_loadavg(5), or 0 for malformed text.
func runnable(loadavg []byte) int {
	before, _, _ := bytes.Cut(loadavg, []byte("/"))
	n, _ := strconv.Atoi(string(before[bytes.LastIndexByte(before, ' ')+1:]))
	return n
}
