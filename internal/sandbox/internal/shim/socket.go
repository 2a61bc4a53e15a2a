package shim

import "golang.org/x/sys/unix"

const socketFlags = unix.SOCK_NONBLOCK | unix.SOCK_CLOEXEC

// openRawSockets returns the sockets of sandbox.Session.RawSocket, which need a capability. None of them receives a
// packet yet. One that the kernel refuses is missing, and the node reports that when it needs it.
func openRawSockets() map[int]int {
	sockets := make(map[int]int)
	open := func(family, kind, protocol int) {
		if fd, err := unix.Socket(family, kind|socketFlags, protocol); err == nil {
			sockets[family] = fd
		}
	}
	open(unix.AF_PACKET, unix.SOCK_DGRAM, 0)
	open(unix.AF_INET, unix.SOCK_RAW, unix.IPPROTO_RAW)
	open(unix.AF_INET6, unix.SOCK_RAW, unix.IPPROTO_RAW)
	return sockets
}

// sendSocket sends a new socket of this network namespace. After an error the receiver reads the end of
// its connection.
func (r *shim) sendSocket(receiver, family, kind int) {
	send := func(fd int) {
		_ = unix.Sendmsg(receiver, []byte{0}, unix.UnixRights(fd), nil, unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL)
	}
	protocol := 0
	if family == unix.AF_NETLINK {
		protocol = unix.NETLINK_SOCK_DIAG
	}
	if fd, ok := r.cfg.raw[family]; ok && kind == unix.SOCK_RAW {
		send(fd)
	} else if fd, err := unix.Socket(family, kind|socketFlags, protocol); err == nil {
		send(fd)
		_ = unix.Close(fd)
	}
}
