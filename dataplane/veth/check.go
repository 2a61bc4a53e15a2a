package veth

import (
	"errors"
	"fmt"
	"syscall"

	"golang.org/x/sys/unix"
)

// ErrRemoved means that the device of a packet socket was removed.
var ErrRemoved = errors.New("the device was removed")

// Check returns an error unless f is a packet socket with offload metadata. If the socket has
// lost its device, the error is ErrRemoved.
func Check(f syscall.Conn) error {
	raw, err := f.SyscallConn()
	if err != nil {
		return err
	}
	var domain, header int
	var bound unix.Sockaddr
	cerr := raw.Control(func(fd uintptr) {
		if domain, err = unix.GetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_DOMAIN); err == nil && domain == unix.AF_PACKET {
			header, err = unix.GetsockoptInt(int(fd), unix.SOL_PACKET, unix.PACKET_VNET_HDR)
		}
		if err == nil {
			bound, err = unix.Getsockname(int(fd))
		}
	})
	if err := errors.Join(cerr, err); err != nil {
		return fmt.Errorf("descriptor is not a packet socket: %w", err)
	}
	if domain != unix.AF_PACKET || header == 0 {
		return fmt.Errorf("descriptor is a socket of family %d, not a packet socket with offload metadata", domain)
	}
	if link, ok := bound.(*unix.SockaddrLinklayer); ok && link.Ifindex < 0 {
		return ErrRemoved
	}
	return nil
}
