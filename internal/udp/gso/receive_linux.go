package gso

import (
	"encoding/binary"
	"errors"
	"net/netip"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	// BulkMessages is how many messages of a bulk flow one system call should receive: more would
	// leave the cache before they are handled, and delay other packets.
	BulkMessages = 6

	// messageRoom is the size of the largest run that UDP_GRO joins. The stride of the
	// buffers is not a power of two, because that would put all headers into the same
	// cache sets.
	messageRoom   = 1 << 16
	messageStride = messageRoom + 192

	controlRoom = 128 // for UDP_GRO, the TOS byte, and the packet information of both families
)

// EnableGRO makes a socket receive runs. Before Linux 5.0 datagrams arrive one at a time.
func EnableGRO(fd int) error {
	if err := unix.SetsockoptInt(fd, unix.IPPROTO_UDP, unix.UDP_GRO, 1); !errors.Is(err, unix.ENOPROTOOPT) {
		return err
	}
	return nil
}

// A Message is a run of datagrams from one sender. All but the last have SegSize bytes.
type Message struct {
	From      netip.Addr
	Port      uint16 // of From
	Data      []byte
	SegSize   int
	TOS       uint8 // DSCP and ECN
	ECN       uint8
	To        Source // if the socket asks for packet information
	Truncated bool   // Data is incomplete
}

// mmsghdr is struct mmsghdr of recvmmsg(2) and sendmmsg(2).
type mmsghdr struct {
	hdr unix.Msghdr
	len uint32
}

// A Reader receives several runs with one recvmmsg(2). It is for one goroutine.
type Reader struct {
	// Raw makes Read bypass Go's scheduler (RawSyscall), which is cheaper for short calls.
	Raw bool

	fd      int
	headers []mmsghdr
	slots   []slot
	buf     []byte
}

// A slot is the memory that a header refers to.
type slot struct {
	iov     unix.Iovec
	control [controlRoom]byte
	from    Addr
}

// NewReader returns a reader with room for a number of messages. It does not own fd.
func NewReader(fd, messages int) *Reader {
	r := &Reader{fd: fd, headers: make([]mmsghdr, messages), slots: make([]slot, messages), buf: make([]byte, messages*messageStride)}
	for i := range r.headers {
		h, s := &r.headers[i].hdr, &r.slots[i]
		s.iov.Base = &r.buf[i*messageStride]
		s.iov.SetLen(messageRoom)
		h.Iov, h.Control = &s.iov, &s.control[0]
		h.SetIovlen(1)
	}
	return r
}

// For returns a reader of another socket, which shares the memory of r.
func (r *Reader) For(fd int) *Reader {
	other := *r
	other.fd = fd
	return &other
}

// SetFD makes r read another socket.
func (r *Reader) SetFD(fd int) { r.fd = fd }

// Read receives at most limit messages without waiting, and returns their number. The error is
// [unix.EAGAIN] if none are waiting. Other errors are temporary, for example an ICMP error.
func (r *Reader) Read(limit int) (int, error) {
	for i := range limit {
		h := &r.headers[i].hdr
		h.Name, h.Namelen = r.slots[i].from.name()
		h.SetControllen(controlRoom)
	}
	var n uintptr
	var errno unix.Errno
	if r.Raw {
		n, _, errno = unix.RawSyscall6(unix.SYS_RECVMMSG, uintptr(r.fd), uintptr(unsafe.Pointer(&r.headers[0])), uintptr(limit), unix.MSG_DONTWAIT, 0, 0)
	} else {
		n, _, errno = unix.Syscall6(unix.SYS_RECVMMSG, uintptr(r.fd), uintptr(unsafe.Pointer(&r.headers[0])), uintptr(limit), unix.MSG_DONTWAIT, 0, 0)
	}
	if errno != 0 {
		return 0, errno
	}
	return int(n), nil
}

// Len returns the size in bytes of message i of the last Read.
func (r *Reader) Len(i int) int { return int(r.headers[i].len) }

// Message returns message i of the last Read. The caller may change its Data until the next Read.
func (r *Reader) Message(i int) Message {
	h, s := &r.headers[i], &r.slots[i]
	m := Message{Data: r.buf[i*messageStride:][:h.len], SegSize: int(h.len), Truncated: h.hdr.Flags&unix.MSG_TRUNC != 0}
	m.From, m.Port = s.from.get()
	m.readControl(s.control[:h.hdr.Controllen])
	m.ECN = m.TOS & 3
	return m
}

// readControl reads the control messages, each a struct cmsghdr with data, aligned
// to eight bytes.
func (m *Message) readControl(b []byte) {
	for len(b) >= unix.SizeofCmsghdr {
		h := (*unix.Cmsghdr)(unsafe.Pointer(&b[0]))
		n := int(h.Len)
		if n < unix.SizeofCmsghdr || n > len(b) {
			return
		}
		data := b[unix.SizeofCmsghdr:n]
		switch {
		case h.Level == unix.IPPROTO_UDP && h.Type == unix.UDP_GRO && len(data) >= 4:
			if size := int(binary.NativeEndian.Uint32(data)); size > 0 {
				m.SegSize = size
			}
		case h.Level == unix.SOL_IP && h.Type == unix.IP_TOS && len(data) >= 1:
			m.TOS = data[0]
		case h.Level == unix.SOL_IPV6 && h.Type == unix.IPV6_TCLASS && len(data) >= 4:
			m.TOS = uint8(binary.NativeEndian.Uint32(data))
		case h.Level == unix.SOL_IP && h.Type == unix.IP_PKTINFO && len(data) >= unix.SizeofInet4Pktinfo:
			m.To.Addr = netip.AddrFrom4([4]byte(data[4:])) // ipi_spec_dst, which is no broadcast address
		case h.Level == unix.SOL_IPV6 && h.Type == unix.IPV6_PKTINFO && len(data) >= unix.SizeofInet6Pktinfo && m.From.Is6():
			m.To.Addr = netip.AddrFrom16([16]byte(data))
			if m.To.Addr.IsLinkLocalUnicast() || m.From.IsLinkLocalUnicast() {
				m.To.Zone = binary.NativeEndian.Uint32(data[16:])
			}
		}
		b = b[min(unix.CmsgSpace(len(data)), len(b)):]
	}
}
