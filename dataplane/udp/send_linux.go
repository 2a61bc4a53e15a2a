package udp

import (
	"net/netip"
	"slices"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/netutil/gso"
)

const (
	// MaxSegments is the largest number of datagrams in one send.
	MaxSegments = encap.MaxSegments
	// MaxSend is the size of the largest send in bytes.
	MaxSend = encap.MaxSend

	// MaxMessages is the number of messages of [Sender.Message] that can be in use.
	MaxMessages = gso.MaxBatch
	// messageOverhead is more than the kernel's memory for a message besides its
	// data, in bytes.
	messageOverhead = 2 << 10
)

// An Addr is a destination in the form that system calls need. It must not be copied,
// and is safe for concurrent use.
type Addr struct {
	ap    netip.AddrPort
	raw   gso.Addr
	noGSO gso.Fallback
}

// NewAddr returns the destination ap.
func NewAddr(ap netip.AddrPort) *Addr { return &Addr{ap: ap, raw: gso.AddrOf(ap)} }

// AddrPort returns the destination.
func (a *Addr) AddrPort() netip.AddrPort { return a.ap }

// A Sender sends from an underlay's source ports. It is for one goroutine; several
// senders can use the same underlay.
type Sender struct {
	ports    []int
	messages gso.Batch
}

// NewSender returns a sender over u's source ports and its data port.
func (u *Underlay) NewSender() *Sender {
	s := &Sender{ports: []int{-1, -1}} // for [None]
	if len(u.receivers) > 0 {
		s.ports = append(slices.Clone(u.ports), u.receivers[0].fd)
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
	if count == 1 || !to.noGSO.Active() {
		err = s.send(to, port, b, segSize, ecn)
		if err == nil {
			return count, nil
		}
		if count == 1 || !gso.Refused(err) {
			return 0, err
		}
	}
	return to.noGSO.Send(b, segSize, func(datagram []byte) error { return s.send(to, port, datagram, len(datagram), ecn) })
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
	return !to.noGSO.Active() &&
		int(info[skMeminfoWmemAlloc])+bytes+MaxMessages*messageOverhead < int(info[skMeminfoSndbuf])
}

// Message returns a socket, and the header with which sendmsg(2) sends the
// datagrams in b from it. It is for callers that send several messages with one
// system call; i is the number of the message. The other parameters are those of
// [Sender.Send], which the caller uses for a message that the kernel refuses. Send
// overwrites message 0.
func (s *Sender) Message(i int, to *Addr, port int, b []byte, segSize int, ecn uint8) (fd int, hdr *unix.Msghdr) {
	return s.ports[port], s.messages.Set(i, &to.raw, b, segSize, ecn)
}
