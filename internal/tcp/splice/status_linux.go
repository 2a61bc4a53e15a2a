package splice

import (
	"errors"

	"golang.org/x/sys/unix"
)

func socketStatus(fd uintptr) Status {
	events := poll(fd, unix.POLLRDHUP)
	s := Status{
		Ended: events&unix.POLLHUP != 0, Failed: events&unix.POLLERR != 0,
		HasFIN: events&(unix.POLLRDHUP|unix.POLLERR) == unix.POLLRDHUP,
	}
	s.Unacked, _ = unix.IoctlGetInt(int(fd), unix.SIOCOUTQ) // it fails for Multipath TCP on old kernels, and is 0 then
	if s.Unacked > 0 {
		info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO)
		s.InFlight = err == nil && info.Unacked > 0 && info.Snd_wnd > 0
	}
	return s
}

// poll returns the requested events that a socket has now, and POLLERR and POLLHUP.
func poll(fd uintptr, events int16) int16 {
	socket := [...]unix.PollFd{{Fd: int32(fd), Events: events}}
	for {
		if _, err := unix.Poll(socket[:], 0); !errors.Is(err, unix.EINTR) {
			return socket[0].Revents
		}
	}
}

// socketError returns and clears the error of a socket.
func socketError(fd uintptr) error {
	if errno, _ := unix.GetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_ERROR); errno != 0 { // every socket has the option
		return unix.Errno(errno)
	}
	return nil
}
