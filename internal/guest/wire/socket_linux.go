package wire

import (
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// offload sends and receives a run of datagrams with one system call (UDP_SEGMENT, UDP_GRO).
type offload struct {
	raw  syscall.RawConn
	gso  atomic.Bool
	ipv6 bool // the socket's family
}

func (o *offload) init(conn *net.UDPConn) {
	o.raw, _ = conn.SyscallConn() // it fails only for a nil conn
	_ = o.raw.Control(func(fd uintptr) {
		_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_UDP, unix.UDP_GRO, 1) // Linux 5.0
		_, err := unix.GetsockoptInt(int(fd), unix.IPPROTO_UDP, unix.UDP_SEGMENT)
		o.gso.Store(err == nil)
		family, _ := unix.GetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_DOMAIN)
		o.ipv6 = family == unix.AF_INET6
	})
}

// write never waits for room, because a worker of the switch may be the caller.
func (s *Socket) write(run []byte, size int, to netip.AddrPort) error {
	o := &s.offload
	if len(run) > size && o.gso.Load() {
		err := o.sendmsg(run, size, to)
		switch {
		case errors.Is(err, unix.EIO): // the device cannot compute checksums
			o.gso.Store(false)
		case errors.Is(err, unix.EINVAL), errors.Is(err, unix.EMSGSIZE): // the route needs fragments
		default:
			return err
		}
	}
	for len(run) > 0 {
		d := run[:min(size, len(run))]
		run = run[len(d):]
		if err := o.sendmsg(d, 0, to); err != nil {
			return err
		}
	}
	return nil
}

// A sendCall has the arguments of one sendmsg(2). They are pooled, because they escape to the heap.
type sendCall struct {
	header  unix.Msghdr
	data    unix.Iovec
	addr    sockaddr
	control struct {
		header unix.Cmsghdr
		size   uint16
	}
	errno syscall.Errno
	run   func(fd uintptr)
}

var sendCalls = sync.Pool{New: func() any {
	c := new(sendCall)
	c.control.header.Level, c.control.header.Type = unix.IPPROTO_UDP, unix.UDP_SEGMENT
	c.control.header.SetLen(unix.CmsgLen(2))
	c.run = func(fd uintptr) {
		// The call does not block, so the scheduler need not know of it.
		_, _, c.errno = unix.RawSyscall(unix.SYS_SENDMSG, fd, uintptr(unsafe.Pointer(&c.header)), unix.MSG_DONTWAIT)
	}
	return c
}}

// sendmsg sends b as datagrams of segment bytes, or as one if segment is 0.
func (o *offload) sendmsg(b []byte, segment int, to netip.AddrPort) error {
	c := sendCalls.Get().(*sendCall)
	defer sendCalls.Put(c)
	c.data.Base = &b[0]
	c.data.SetLen(len(b))
	c.header = unix.Msghdr{Iov: &c.data, Iovlen: 1}
	if segment > 0 {
		c.control.size = uint16(segment)
		c.header.Control = (*byte)(unsafe.Pointer(&c.control))
		c.header.SetControllen(unix.CmsgSpace(2))
	}
	if to.IsValid() {
		c.header.Name, c.header.Namelen = &c.addr[0], c.addr.set(to, o.ipv6)
	}
	if err := o.raw.Control(c.run); err != nil {
		return err
	}
	if c.errno != 0 {
		return c.errno
	}
	return nil
}

// A sockaddr is a struct sockaddr_in or sockaddr_in6. It has no zone.
type sockaddr [unix.SizeofSockaddrInet6]byte

// set returns the length of the structure.
func (a *sockaddr) set(to netip.AddrPort, ipv6 bool) uint32 {
	*a = sockaddr{}
	binary.BigEndian.PutUint16(a[2:], to.Port())
	if ipv6 {
		binary.NativeEndian.PutUint16(a[:], unix.AF_INET6)
		*(*[16]byte)(a[8:]) = to.Addr().As16()
		return unix.SizeofSockaddrInet6
	}
	binary.NativeEndian.PutUint16(a[:], unix.AF_INET)
	*(*[4]byte)(a[4:]) = to.Addr().As4()
	return unix.SizeofSockaddrInet4
}

func (a *sockaddr) get() netip.AddrPort {
	port := binary.BigEndian.Uint16(a[2:])
	if binary.NativeEndian.Uint16(a[:]) == unix.AF_INET6 {
		return netip.AddrPortFrom(netip.AddrFrom16([16]byte(a[8:])), port)
	}
	return netip.AddrPortFrom(netip.AddrFrom4([4]byte(a[4:])), port)
}
