package busypoll

import (
	"errors"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// A poller parks after a long wait, gets its events there, and stops parking when events are frequent.
func TestParking(t *testing.T) {
	epoll, _ := unix.EpollCreate1(0)
	timer, _ := unix.TimerfdCreate(unix.CLOCK_MONOTONIC, 0)
	var p Poller
	defer func() { p.Close(); _, _ = unix.Close(epoll), unix.Close(timer) }()
	if err := errors.Join(unix.EpollCtl(epoll, unix.EPOLL_CTL_ADD, timer, &unix.EpollEvent{Events: unix.EPOLLIN}), p.AllowParking(epoll)); err != nil {
		t.Fatal(err)
	}
	waitUntil := func(what string, interval time.Duration, done func() bool) {
		for try := 0; !done(); try++ {
			_ = unix.TimerfdSettime(timer, 0, &unix.ItimerSpec{Value: unix.NsecToTimespec(int64(interval))}, nil)
			if n, err := p.Wait(epoll, make([]unix.EpollEvent, 1), -1); n == 0 || try == 1000 {
				t.Fatalf("%s: wait %d gives %d events, %v", what, try, n, err)
			}
		}
	}
	for range 2 {
		waitUntil("it parks", 2*longWait, p.HasParked)
		waitUntil("it stops", time.Microsecond, func() bool { return !p.HasParked() && p.parking.remaining == 0 })
	}
}
