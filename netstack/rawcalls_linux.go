package netstack

import (
	"encoding/binary"
	"net/netip"
	"unsafe"

	"golang.org/x/sys/unix"
)

/* System calls on non-blocking sockets, without Go's scheduler

A connect or close runs the TCP of both ends if the peer is on this machine. That takes
longer than the 20 µs after which Go's monitor thread takes a call for blocked, and wakes
another thread to take its place. These calls never block, so they keep their P. */

// rawConnect is connect(2).
func rawConnect(fd int, to netip.AddrPort) error {
	var port uint16 // in network byte order
	binary.BigEndian.PutUint16((*[2]byte)(unsafe.Pointer(&port))[:], to.Port())
	var errno unix.Errno
	if to.Addr().Is4() {
		a := unix.RawSockaddrInet4{Family: unix.AF_INET, Port: port, Addr: to.Addr().As4()}
		_, _, errno = unix.RawSyscall(unix.SYS_CONNECT, uintptr(fd), uintptr(unsafe.Pointer(&a)), unix.SizeofSockaddrInet4)
	} else {
		a := unix.RawSockaddrInet6{Family: unix.AF_INET6, Port: port, Addr: to.Addr().As16()}
		_, _, errno = unix.RawSyscall(unix.SYS_CONNECT, uintptr(fd), uintptr(unsafe.Pointer(&a)), unix.SizeofSockaddrInet6)
	}
	return errorOf(errno)
}

// peekRoom limits the result of rawPeek. Linux does not write to it, so it takes no memory.
var peekRoom [1 << 20]byte

// rawPeek returns what a read of a TCP socket would return, without reading. Unlike
// FIONREAD it tells the end of the stream from an empty buffer.
func rawPeek(fd int) (int, error) {
	n, _, errno := unix.RawSyscall6(unix.SYS_RECVFROM, uintptr(fd), uintptr(unsafe.Pointer(&peekRoom)), uintptr(len(peekRoom)),
		unix.MSG_PEEK|unix.MSG_TRUNC|unix.MSG_DONTWAIT, 0, 0)
	return int(n), errorOf(errno)
}

// rawClose is close(2), for a socket that does not linger.
func rawClose(fd int) error {
	_, _, errno := unix.RawSyscall(unix.SYS_CLOSE, uintptr(fd), 0, 0)
	return errorOf(errno)
}

func errorOf(errno unix.Errno) error {
	if errno == 0 {
		return nil
	}
	return errno
}
