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

// An event that arrives between the last look and the arming ends the wait, also after earlier waits.
func TestEventBeforeArming(t *testing.T) {
	epoll, _ := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	defer unix.Close(epoll)
	ready, _ := unix.Eventfd(1, unix.EFD_CLOEXEC)
	defer unix.Close(ready)
	if err := unix.EpollCtl(epoll, unix.EPOLL_CTL_ADD, ready, &unix.EpollEvent{Events: unix.EPOLLIN}); err != nil {
		t.Fatal(err)
	}
	var p Poller
	if err := p.AllowParking(epoll); err != nil {
		t.Fatal(err)
	}
	defer p.Close()
	k := &p.parking
	_ = k.file.SetReadDeadline(time.Now().Add(time.Minute))
	for i := range 10 {
		k.isArmed = false
		if err := k.conn.Read(k.arm); err != nil {
			t.Fatalf("wait %d: %v", i, err)
		}
	}
}
