package wire

import (
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"slices"
	"sync"
	"unsafe"

	"golang.org/x/sys/unix"
)

// write sends one or more of the runs, in order. It returns how many, and the error of the next one if
// that has failed. It never waits for room, because a worker of the switch may be the caller.
func (u *udpSocket) write(runs []run, to netip.AddrPort) (sent int, err error) {
	if u.gso.Load() {
		sent, err = u.sendmmsg(runs, to)
		switch {
		case err == nil || runs[0].count() == 1:
			return sent, err
		case errors.Is(err, unix.EIO): // the device cannot compute checksums
			u.gso.Store(false)
		case errors.Is(err, unix.EINVAL), errors.Is(err, unix.EMSGSIZE): // the route needs fragments
		default:
			return 0, err
		}
	}
	for d := range slices.Chunk(runs[0].data, runs[0].size) {
		if _, err := u.sendmmsg([]run{{d, len(d)}}, to); err != nil {
			return 0, err
		}
	}
	return 1, nil
}

// An mmsghdr is the structure of sendmmsg(2) and recvmmsg(2).
type mmsghdr struct {
	unix.Msghdr
	len uint32
}

// A sendCall has the arguments of one sendmmsg(2). They are pooled, because they escape to the heap.
type sendCall struct {
	headers  [maxBatchRuns]mmsghdr
	data     [maxBatchRuns]unix.Iovec
	controls [maxBatchRuns]struct {
		header unix.Cmsghdr
		size   uint16
	}
	addr sockaddr
}

var sendCalls = sync.Pool{New: func() any { return new(sendCall) }}

// set makes message i send a run.
func (c *sendCall) set(i int, r run) {
	c.data[i].Base = &r.data[0]
	c.data[i].SetLen(len(r.data))
	h := &c.headers[i].Msghdr
	*h = unix.Msghdr{Iov: &c.data[i], Iovlen: 1}
	if len(r.data) > r.size {
		control := &c.controls[i]
		control.header.Level, control.header.Type = unix.IPPROTO_UDP, unix.UDP_SEGMENT
		control.header.SetLen(unix.CmsgLen(2))
		control.size = uint16(r.size)
		h.Control = (*byte)(unsafe.Pointer(control))
		h.SetControllen(unix.CmsgSpace(2))
	}
}

// sendmmsg sends at most maxBatchRuns runs. It returns how many it has sent, or the error of the first.
func (u *udpSocket) sendmmsg(runs []run, to netip.AddrPort) (sent int, err error) {
	c := sendCalls.Get().(*sendCall)
	defer sendCalls.Put(c)
	for i, r := range runs {
		c.set(i, r)
		if to.IsValid() {
			c.headers[i].Name, c.headers[i].Namelen = &c.addr[0], c.addr.set(to, u.ipv6)
		}
	}
	u.fdMu.RLock()
	defer u.fdMu.RUnlock()
	if u.fd < 0 {
		return 0, net.ErrClosed
	}
	// The call does not block, so the scheduler need not know of it.
	n, _, errno := unix.RawSyscall6(unix.SYS_SENDMMSG, uintptr(u.fd), uintptr(unsafe.Pointer(&c.headers)), uintptr(len(runs)), unix.MSG_DONTWAIT, 0, 0)
	if errno != 0 {
		return 0, errno
	}
	return int(n), nil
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
