package netmon

import (
	"errors"
	"math"
	"os"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/wakeup"
)

// openRoutes returns a socket that receives a message for each change of a link, an address or a
// route.
func openRoutes() (*os.File, error) {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, unix.NETLINK_ROUTE)
	if err != nil {
		return nil, err
	}
	const groups = unix.RTMGRP_LINK | unix.RTMGRP_IPV4_IFADDR | unix.RTMGRP_IPV6_IFADDR | unix.RTMGRP_IPV4_ROUTE | unix.RTMGRP_IPV6_ROUTE
	if err := unix.Bind(fd, &unix.SockaddrNetlink{Family: unix.AF_NETLINK, Groups: groups}); err != nil {
		return nil, errors.Join(err, unix.Close(fd))
	}
	return os.NewFile(uintptr(fd), "netlink"), nil
}

// openClock returns a timer that does not expire. A read fails with ECANCELED when the wall clock
// jumps against the monotonic one, as it does after sleep (timerfd_create(2)).
func openClock() (*os.File, error) {
	fd, err := unix.TimerfdCreate(unix.CLOCK_REALTIME, unix.TFD_CLOEXEC|unix.TFD_NONBLOCK)
	if err != nil {
		return nil, err
	}
	never := unix.ItimerSpec{Value: unix.Timespec{Sec: math.MaxInt32}}
	if err := unix.TimerfdSettime(fd, unix.TFD_TIMER_ABSTIME|unix.TFD_TIMER_CANCEL_ON_SET, &never, nil); err != nil {
		return nil, errors.Join(err, unix.Close(fd))
	}
	return os.NewFile(uintptr(fd), "timerfd"), nil
}

// signalReads sends a signal for each read of f that succeeds, or that fails with the error in the parameter also. It
// returns when f is closed.
func signalReads(f *os.File, also error, signal chan<- struct{}) {
	var discarded [64]byte
	for {
		if _, err := f.Read(discarded[:]); err != nil && !errors.Is(err, also) {
			return
		}
		wakeup.Signal(signal)
	}
}
