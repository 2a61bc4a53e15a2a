package tun

import (
	"fmt"
	"os"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/dataplane/sched"
	"github.com/ovnd/ovnd/encap"
)

// A Queue is one queue of a TUN or TAP device with IFF_VNET_HDR, in non-blocking mode. The
// packet socket of package veth is read and written like a queue of a TAP device.
// Read and Write may be called at the same time. Call nothing after Close.
type Queue struct {
	fd       int
	uso      bool
	ethernet bool
	mac      encap.MAC
}

// Adopt returns a queue that replaces f, which it closes, and sets non-blocking mode.
// The mode belongs to the open file description, so it applies to every process that
// shares it.
func Adopt(f *os.File) (*Queue, error) {
	// The duplicate is not in the runtime's poller, where each packet would wake
	// another thread.
	fd, err := sched.Dup(f)
	if err != nil {
		return nil, fmt.Errorf("adopt TUN queue: duplicate descriptor: %w", err)
	}
	if err := f.Close(); err != nil {
		_ = unix.Close(fd)
		return nil, fmt.Errorf("adopt TUN queue: %w", err)
	}
	q := &Queue{fd: fd}
	if err := q.examine(); err != nil {
		_ = unix.Close(fd)
		return nil, err
	}
	// wireguard/tun has requested the same, but without USO if the kernel is older than
	// 6.2. This call shows which.
	q.uso = unix.IoctlSetInt(fd, unix.TUNSETOFFLOAD, tcpOffloads|udpOffloads) == nil
	return q, nil
}

// USO reports whether the device accepts UDP super-packets.
func (q *Queue) USO() bool { return q.uso }

// Ethernet reports whether packets have an Ethernet header, after the virtio_net_hdr.
func (q *Queue) Ethernet() bool { return q.ethernet }

// MAC returns the MAC that a TAP device had when the queue was adopted. It is zero for other devices.
func (q *Queue) MAC() encap.MAC { return q.mac }

// examine finds out the kind of the device, and sets non-blocking mode.
func (q *Queue) examine() error {
	if err := unix.SetNonblock(q.fd, true); err != nil {
		return fmt.Errorf("adopt TUN queue: non-blocking mode: %w", err)
	}
	if on, err := unix.GetsockoptInt(q.fd, unix.SOL_PACKET, unix.PACKET_VNET_HDR); err == nil && on != 0 {
		q.ethernet = true
		return nil
	}
	var ifr unix.Ifreq
	if err := unix.IoctlIfreq(q.fd, unix.TUNGETIFF, &ifr); err != nil {
		return fmt.Errorf("adopt TUN queue: not a TUN descriptor: %w", err)
	}
	if ifr.Uint16()&unix.IFF_VNET_HDR == 0 {
		return fmt.Errorf("adopt TUN queue of %s: the device was made without IFF_VNET_HDR", ifr.Name())
	}
	q.ethernet = ifr.Uint16()&unix.IFF_TAP != 0
	if !q.ethernet {
		return nil
	}
	if err := unix.IoctlIfreq(q.fd, unix.SIOCGIFHWADDR, &ifr); err != nil {
		return fmt.Errorf("adopt TAP queue of %s: read its MAC: %w", ifr.Name(), err)
	}
	const macOffset = unix.IFNAMSIZ + 2 // after the family of struct sockaddr
	q.mac = *(*encap.MAC)(unsafe.Add(unsafe.Pointer(&ifr), macOffset))
	return nil
}

// FD returns the descriptor, for epoll. The queue keeps it.
func (q *Queue) FD() int { return q.fd }

// Read reads a virtio_net_hdr and its super-packet into b. b must have room for the largest
// one, since the kernel truncates packets silently. The error is unix.EAGAIN if no
// packet is waiting.
func (q *Queue) Read(b []byte) (int, error) {
	for {
		n, _, errno := unix.Syscall(unix.SYS_READ, uintptr(q.fd), uintptr(unsafe.Pointer(&b[0])), uintptr(len(b)))
		if errno == 0 {
			return int(n), nil
		}
		if errno != unix.EINTR {
			return 0, errno
		}
	}
}

// Write writes b, a virtio_net_hdr and its super-packet. The error is unix.EINVAL
// if the kernel finds that the metadata contradicts the packet, and unix.EIO if the
// device is down.
func (q *Queue) Write(b []byte) error {
	for {
		_, _, errno := unix.Syscall(unix.SYS_WRITE, uintptr(q.fd), uintptr(unsafe.Pointer(&b[0])), uintptr(len(b)))
		if errno == 0 {
			return nil
		}
		if errno != unix.EINTR {
			return errno
		}
	}
}

// Writev is Write for a super-packet in pieces. The first begins with the
// virtio_net_hdr.
func (q *Queue) Writev(iov []unix.Iovec) error {
	for {
		_, _, errno := unix.Syscall(unix.SYS_WRITEV, uintptr(q.fd), uintptr(unsafe.Pointer(&iov[0])), uintptr(len(iov)))
		if errno == 0 {
			return nil
		}
		if errno != unix.EINTR {
			return errno
		}
	}
}

// Close closes the queue's descriptor.
func (q *Queue) Close() error { return unix.Close(q.fd) }
