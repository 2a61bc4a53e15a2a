package gso

import (
	"encoding/binary"
	"unsafe"

	"golang.org/x/sys/unix"
)

// CanSegment reports whether the kernel has UDP_SEGMENT (Linux 4.18).
func CanSegment(fd int) bool {
	_, err := unix.GetsockoptInt(fd, unix.IPPROTO_UDP, unix.UDP_SEGMENT)
	return err == nil
}

// A Batch has the headers for sending several runs. It is for one goroutine, and must not be copied.
type Batch struct {
	headers [MaxBatch]mmsghdr
	slots   [MaxBatch]slot
}

// Set makes header i send a run, and returns it for sendmsg(2). to is nil for a connected socket. tos has DSCP and ECN
// for the IP header, and must be 0 if to is nil. The header refers to run and to.
func (b *Batch) Set(i int, to *Addr, run []byte, segSize int, tos uint8) *unix.Msghdr {
	h, s := &b.headers[i].hdr, &b.slots[i]
	s.iov.Base = unsafe.SliceData(run)
	s.iov.SetLen(len(run))
	*h = unix.Msghdr{Iov: &s.iov, Iovlen: 1}
	if to != nil {
		h.Name, h.Namelen = to.name()
	}
	if segSize < len(run) {
		binary.NativeEndian.PutUint16(s.addControl(h, unix.IPPROTO_UDP, unix.UDP_SEGMENT, 2), uint16(segSize))
	}
	if tos != 0 {
		level, kind := int32(unix.SOL_IPV6), int32(unix.IPV6_TCLASS)
		if to.is4() {
			level, kind = unix.SOL_IP, unix.IP_TOS
		}
		binary.NativeEndian.PutUint32(s.addControl(h, level, kind, 4), uint32(tos))
	}
	if to != nil && to.source.Addr.IsValid() {
		s.addSource(h, to.source)
	}
	return h
}

// addSource appends the packet information that sets a datagram's source: see ip(7) and RFC 3542 §6.1.
func (s *slot) addSource(h *unix.Msghdr, from Source) {
	if from.Addr.Is4() {
		info := s.addControl(h, unix.SOL_IP, unix.IP_PKTINFO, unix.SizeofInet4Pktinfo)
		*(*unix.Inet4Pktinfo)(unsafe.Pointer(&info[0])) = unix.Inet4Pktinfo{Spec_dst: from.Addr.As4()}
		return
	}
	info := s.addControl(h, unix.SOL_IPV6, unix.IPV6_PKTINFO, unix.SizeofInet6Pktinfo)
	*(*unix.Inet6Pktinfo)(unsafe.Pointer(&info[0])) = unix.Inet6Pktinfo{Addr: from.Addr.As16(), Ifindex: from.Zone}
}

// addControl appends a control message to h, and returns its size bytes of data.
func (s *slot) addControl(h *unix.Msghdr, level, kind int32, size int) []byte {
	at := int(h.Controllen)
	c := (*unix.Cmsghdr)(unsafe.Pointer(&s.control[at]))
	c.Level, c.Type = level, kind
	c.SetLen(unix.CmsgLen(size))
	h.Control = &s.control[0]
	h.SetControllen(at + unix.CmsgSpace(size))
	return s.control[at+unix.SizeofCmsghdr:][:size]
}

// Send sends the first n runs with one sendmmsg(2), without waiting for room. It returns how many it
// has sent, or the error of the first.
func (b *Batch) Send(fd, n int) (int, error) {
	// The call does not block, so the scheduler need not know of it.
	sent, _, errno := unix.RawSyscall6(unix.SYS_SENDMMSG, uintptr(fd), uintptr(unsafe.Pointer(&b.headers)), uintptr(n), unix.MSG_DONTWAIT, 0, 0)
	if errno != 0 {
		return 0, errno
	}
	return int(sent), nil
}

// SendRun is [Fallback.Send] for a socket, without waiting for room. It overwrites header 0.
func (b *Batch) SendRun(fd int, to *Addr, noGSO *Fallback, run []byte, segSize int, ecn uint8) (sent int, err error) {
	return noGSO.Send(run, segSize, true, func(data []byte) error {
		hdr := b.Set(0, to, data, segSize, ecn)
		if _, _, errno := unix.Syscall(unix.SYS_SENDMSG, uintptr(fd), uintptr(unsafe.Pointer(hdr)), unix.MSG_DONTWAIT); errno != 0 {
			return errno
		}
		return nil
	})
}
