package udp

import (
	"encoding/binary"
	"errors"
	"slices"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/encap"
)

const (
	// MaxSegments is the largest number of datagrams in one send.
	MaxSegments = encap.MaxSegments
	// MaxSend is the size of the largest send in bytes.
	MaxSend = encap.MaxSend

	// gsoRetry is the number of sends without UDP_SEGMENT before it is tried again,
	// because routes may change.
	gsoRetry = 1 << 12

	// MaxMessages is the number of messages of [Sender.Message] that can be in use.
	MaxMessages = 16
	// messageOverhead is more than the kernel's memory for a message besides its
	// data, in bytes.
	messageOverhead = 2 << 10
)

// A Sender sends from an underlay's source ports. It is for one goroutine; several
// senders can use the same underlay.
type Sender struct {
	ports    []int
	messages [MaxMessages]message
}

// A message is a header for sendmsg(2) and the memory that it refers to.
type message struct {
	hdr     unix.Msghdr
	iov     unix.Iovec
	control [64]byte
}

// NewSender returns a sender over u's source ports and its data port.
func (u *Underlay) NewSender() *Sender {
	s := &Sender{ports: []int{-1, -1}} // for [None]
	if len(u.receivers) > 0 {
		s.ports = append(slices.Clone(u.ports), u.receivers[0].fd)
	}
	for i := range s.messages {
		m := &s.messages[i]
		m.hdr.Iov = &m.iov
		m.hdr.SetIovlen(1)
	}
	return s
}

// Ports returns the number of source ports.
func (s *Sender) Ports() int { return len(s.ports) - 1 }

// DataPort returns the number of the port at which the underlay receives, as a source port for
// destinations that can only answer to the port that a datagram came from.
func (s *Sender) DataPort() int { return len(s.ports) - 1 }

// Send sends the datagrams in b to an address. All but the last have segSize bytes.
// port is the number of the source port, ecn the ECN field of the outer header. Send
// returns how many datagrams were sent, and the [unix.Errno] of the last failure:
// unix.EMSGSIZE if a datagram is too large for the path.
func (s *Sender) Send(to *Addr, port int, b []byte, segSize int, ecn uint8) (sent int, err error) {
	count := (len(b) + segSize - 1) / segSize
	if count == 1 || to.noGSO.Load() <= 0 {
		err = s.send(to, port, b, segSize, ecn)
		if err == nil {
			return count, nil
		}
		// EIO means a device without checksum offload, or IPsec. Older kernels return
		// EINVAL for those, and also for datagrams that are too large.
		if count == 1 || !errors.Is(err, unix.EIO) && !errors.Is(err, unix.EINVAL) {
			return 0, err
		}
	}
	err = nil
	for len(b) > 0 {
		n := min(segSize, len(b))
		if e := s.send(to, port, b[:n], n, ecn); e != nil {
			err = e
		} else {
			sent++
		}
		b = b[n:]
	}
	if to.noGSO.Add(-1) < 0 && sent == count {
		to.noGSO.Store(gsoRetry)
	}
	return sent, err
}

// SendProbe sends one datagram that routers must not fragment, to probe the path MTU (RFC 8899).
// IPv4 has no such option for a single send: datagrams that other goroutines send from the port at
// this moment get DF too.
func (s *Sender) SendProbe(to *Addr, port int, b []byte) error {
	if to.ap.Addr().Is4() {
		fd := s.ports[port]
		if err := unix.SetsockoptInt(fd, unix.SOL_IP, unix.IP_MTU_DISCOVER, unix.IP_PMTUDISC_PROBE); err != nil {
			return err
		}
		defer func() { _ = unix.SetsockoptInt(fd, unix.SOL_IP, unix.IP_MTU_DISCOVER, unix.IP_PMTUDISC_INTERFACE) }()
	}
	return s.send(to, port, b, len(b), encap.ECNNotECT)
}

func (s *Sender) send(to *Addr, port int, b []byte, segSize int, ecn uint8) error {
	fd, hdr := s.Message(0, to, port, b, segSize, ecn)
	for {
		_, _, errno := unix.Syscall(unix.SYS_SENDMSG, uintptr(fd), uintptr(unsafe.Pointer(hdr)), 0)
		if errno == 0 {
			return nil
		}
		if errno != unix.EINTR {
			return errno
		}
	}
}

// TakesAll reports whether the socket of a source port has room for several messages to
// an address: at most MaxMessages, with this number of bytes of data in total. Without
// room it could refuse one and accept the next.
func (s *Sender) TakesAll(to *Addr, port, bytes int) bool {
	info := meminfo(s.ports[port])
	return to.noGSO.Load() <= 0 &&
		int(info[skMeminfoWmemAlloc])+bytes+MaxMessages*messageOverhead < int(info[skMeminfoSndbuf])
}

// Message returns a socket, and the header with which sendmsg(2) sends the
// datagrams in b from it. It is for callers that send several messages with one
// system call; i is the number of the message. The other parameters are those of
// [Sender.Send], which the caller uses for a message that the kernel refuses. Send
// overwrites message 0.
func (s *Sender) Message(i int, to *Addr, port int, b []byte, segSize int, ecn uint8) (fd int, hdr *unix.Msghdr) {
	m := &s.messages[i]
	m.iov.Base = &b[0]
	m.iov.SetLen(len(b))
	m.hdr.Name, m.hdr.Namelen = (*byte)(unsafe.Pointer(&to.raw)), to.len
	n := 0
	if segSize < len(b) {
		n += m.putControl(n, unix.IPPROTO_UDP, unix.UDP_SEGMENT, 2)
		binary.NativeEndian.PutUint16(m.control[unix.SizeofCmsghdr:], uint16(segSize))
	}
	if ecn != 0 {
		level, kind := int32(unix.SOL_IP), int32(unix.IP_TOS)
		if to.ap.Addr().Is6() {
			level, kind = unix.SOL_IPV6, unix.IPV6_TCLASS
		}
		at := n + unix.SizeofCmsghdr
		n += m.putControl(n, level, kind, 4)
		binary.NativeEndian.PutUint32(m.control[at:], uint32(ecn))
	}
	m.hdr.Control = nil
	if n > 0 {
		m.hdr.Control = &m.control[0]
	}
	m.hdr.SetControllen(n)
	return s.ports[port], &m.hdr
}

// putControl writes the header of a control message with size bytes of data at
// offset at. It returns the space that the message takes.
func (m *message) putControl(at int, level, kind int32, size int) int {
	h := (*unix.Cmsghdr)(unsafe.Pointer(&m.control[at]))
	h.Level, h.Type = level, kind
	h.SetLen(unix.CmsgLen(size))
	return unix.CmsgSpace(size)
}
