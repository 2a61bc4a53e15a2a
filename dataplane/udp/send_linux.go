package udp

import (
	"net/netip"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/udp/gso"
	"github.com/ovnd/ovnd/internal/udp/sendq"
)

const (
	// MaxSegments is the largest number of datagrams in one send.
	MaxSegments = encap.MaxSegments
	// MaxSend is the size of the largest send in bytes.
	MaxSend = encap.MaxSend

	// MaxMessages is the number of messages of [Sender.Message] that can be in use.
	MaxMessages = gso.MaxBatch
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

// Segments reports whether sends to the destination use UDP_SEGMENT. Some paths refuse it.
func (a *Addr) Segments() bool { return !a.noGSO.Active() }

// A Sender sends from an underlay's source ports. It is for one goroutine; several
// senders can use the same underlay.
type Sender struct {
	ports    []*sendq.Socket
	messages gso.Batch
}

// NewSender returns a sender over u's source ports and its data port.
func (u *Underlay) NewSender() *Sender { return &Sender{ports: u.senders} }

// sendFrom adds sockets to those of the senders.
func (u *Underlay) sendFrom(fds ...int) {
	for _, fd := range fds {
		u.senders = append(u.senders, sendq.NewSocket(fd, func(datagrams, bytes int, err error) {
			if u.lost != nil {
				u.lost(datagrams, bytes, err)
			}
		}))
	}
}

// OnLoss sets the function that gets the datagrams which counted as sent, but could not leave their
// queue. Call it before the first send.
func (u *Underlay) OnLoss(lost func(datagrams, bytes int, err error)) { u.lost = lost }

// Ports returns the number of source ports.
func (s *Sender) Ports() int { return len(s.ports) - 1 }

// DataPort returns the number of the port at which the underlay receives, as a source port for
// destinations that can only answer to the port that a datagram came from.
func (s *Sender) DataPort() int { return len(s.ports) - 1 }

// Send sends the datagrams in b to an address. All but the last have segSize bytes.
// port is the number of the source port, ecn the ECN field of the outer header. Send
// returns how many datagrams were sent, and the [unix.Errno] of the first failure:
// unix.EMSGSIZE if a datagram is too large for the path.
//
// Send never waits. If the line is full, the datagrams are queued and count as sent, or fail with unix.ENOBUFS.
func (s *Sender) Send(to *Addr, port int, b []byte, segSize int, ecn uint8) (sent int, err error) {
	return s.SendFlows(to, port, b, segSize, ecn, ^sendq.Flows(0))
}

// SendFlows is Send for datagrams that may pass the queued ones of other flows. Without flows they are never queued.
func (s *Sender) SendFlows(to *Addr, port int, b []byte, segSize int, ecn uint8, flows sendq.Flows) (sent int, err error) {
	socket := s.ports[port]
	return socket.Send(sendq.Run{To: to.ap, Data: b, Size: segSize, ECN: ecn, Flows: flows}, func() (int, error) {
		return s.messages.SendRun(socket.FD(), &to.raw, &to.noGSO, b, segSize, ecn)
	})
}

// SendProbe sends one datagram that routers must not fragment, to probe the path MTU (RFC 8899).
// IPv4 has no such option for a single send: datagrams that other goroutines send from the port at
// this moment get DF too.
func (s *Sender) SendProbe(to *Addr, port int, b []byte) error {
	if to.ap.Addr().Is4() {
		fd := s.ports[port].FD()
		if err := unix.SetsockoptInt(fd, unix.SOL_IP, unix.IP_MTU_DISCOVER, unix.IP_PMTUDISC_PROBE); err != nil {
			return err
		}
		defer func() { _ = unix.SetsockoptInt(fd, unix.SOL_IP, unix.IP_MTU_DISCOVER, unix.IP_PMTUDISC_INTERFACE) }()
	}
	_, err := s.SendFlows(to, port, b, len(b), encap.ECNNotECT, 0)
	return err
}

// TakesAll reports whether the socket of a source port has room for several messages to
// an address: at most MaxMessages, whose [sendq.Run.Cost] adds up to cost. Without
// room it could refuse one and accept the next, and they could overtake queued datagrams.
func (s *Sender) TakesAll(to *Addr, port, cost int) bool {
	return to.Segments() && s.ports[port].Admits(cost)
}

// Message returns a socket, and the header with which sendmsg(2) sends the
// datagrams in b from it. It is for callers that send several messages with one
// system call; i is the number of the message. The other parameters are those of
// [Sender.Send], which the caller uses for a message that the kernel refuses. Send
// overwrites message 0.
func (s *Sender) Message(i int, to *Addr, port int, b []byte, segSize int, ecn uint8) (fd int, hdr *unix.Msghdr) {
	return s.ports[port].FD(), s.messages.Set(i, &to.raw, b, segSize, ecn)
}
