package guestlink

import (
	"cmp"
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"sync/atomic"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// offload sends and receives a run of datagrams with one system call (UDP_SEGMENT, UDP_GRO).
type offload struct {
	raw     syscall.RawConn
	gso     atomic.Bool
	ipv6    bool     // the socket's family
	control [64]byte // of the last read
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

// read returns datagrams of one sender. All but the last have size bytes.
func (s *Socket) read(buf []byte) (n, size int, from netip.AddrPort, err error) {
	control := s.offload.control[:]
	n, controlLen, _, from, err := s.conn.ReadMsgUDPAddrPort(buf, control)
	if err != nil || controlLen < unix.CmsgLen(4) {
		return n, n, from, err
	}
	// UDP_GRO is the only control message that the socket asks for.
	return n, int(binary.NativeEndian.Uint32(control[unix.CmsgLen(0):])), from, nil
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

// sendmsg sends b as datagrams of segment bytes, or as one if segment is 0.
func (o *offload) sendmsg(b []byte, segment int, to netip.AddrPort) error {
	var control []byte
	if segment > 0 {
		var message struct {
			header unix.Cmsghdr
			size   uint16
		}
		message.header.Level, message.header.Type = unix.IPPROTO_UDP, unix.UDP_SEGMENT
		message.header.SetLen(unix.CmsgLen(2))
		message.size = uint16(segment)
		control = unsafe.Slice((*byte)(unsafe.Pointer(&message)), unix.CmsgSpace(2))
	}
	var addr unix.Sockaddr
	switch {
	case to.IsValid() && o.ipv6:
		addr = &unix.SockaddrInet6{Addr: to.Addr().As16(), Port: int(to.Port())}
	case to.IsValid():
		addr = &unix.SockaddrInet4{Addr: to.Addr().As4(), Port: int(to.Port())}
	}
	var err error
	closed := o.raw.Control(func(fd uintptr) { _, err = unix.SendmsgN(int(fd), b, control, addr, unix.MSG_DONTWAIT) })
	return cmp.Or(closed, err)
}
