package udp

import (
	"errors"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/proc/budget"
	"github.com/ovnd/ovnd/internal/udp/gso"
)

const (
	// maxMessages is how many messages one system call receives. Some senders, such
	// as a kernel VXLAN device, make one message per datagram.
	maxMessages = 32
	// bulk is the size in bytes from which a message counts as part of a bulk flow.
	bulk         = 1 << 14
	bulkMessages = gso.BulkMessages
)

// ErrClosed means that [Underlay.Shutdown] was called.
var ErrClosed = errors.New("udp: underlay closed")

// A Message is a run of datagrams from one sender. All but the last have SegSize bytes.
type Message = gso.Message

// A Receiver receives at one socket. It is for one goroutine.
type Receiver struct {
	fd     int
	closed atomic.Bool
	vlen   int // messages to ask for
	got    int // messages of the last call
	reader *gso.Reader
}

func newReceiver(fd int) *Receiver {
	return &Receiver{fd: fd, vlen: maxMessages, reader: gso.NewReader(fd, maxMessages)}
}

// FD returns the descriptor, for epoll. The receiver keeps it.
func (r *Receiver) FD() int { return r.fd }

// Receive receives waiting messages. It returns their number, and whether there may be
// more. [Receiver.Message] returns each of them until the next Receive. The error is
// [unix.EAGAIN] if none are waiting, and [ErrClosed] after Shutdown. Other errors are
// temporary, for example an ICMP error.
func (r *Receiver) Receive() (n int, more bool, err error) {
	n, err = r.reader.Read(r.vlen)
	if r.closed.Load() {
		return 0, false, ErrClosed
	}
	if err != nil {
		return 0, false, err
	}
	r.got = n
	more = r.got == r.vlen
	r.vlen = maxMessages
	if r.reader.Len(0) >= bulk {
		r.vlen = bulkMessages
	}
	return r.got, more, nil
}

// Message returns message i of the last Receive. Its Data belongs to the receiver
// and may be changed.
func (r *Receiver) Message(i int) Message { return r.reader.Message(i) }

// Queued returns about how many bytes wait behind message i of the last Receive, in
// the receive buffer and in the messages after i.
//
// The kernel counts a message as queued until all that were queued with it have
// been read, or a quarter of the buffer (udp_rmem_release). So the messages after i
// are in its figure, unless it has just been corrected: then they are the least
// that waits.
func (r *Receiver) Queued(i int) int {
	read := 0
	for i++; i < r.got; i++ {
		read += r.reader.Len(i)
	}
	return max(int(budget.SocketMemory(r.fd)[unix.SK_MEMINFO_RMEM_ALLOC]), read)
}

// Dropped is [Underlay.Dropped] for this socket.
func (r *Receiver) Dropped() uint64 { return uint64(budget.SocketMemory(r.fd)[unix.SK_MEMINFO_DROPS]) }

// shutdown wakes goroutines that wait for the descriptor. On an unconnected UDP socket
// shutdown(2) does so although it returns ENOTCONN.
func (r *Receiver) shutdown() {
	r.closed.Store(true)
	_ = unix.Shutdown(r.fd, unix.SHUT_RD)
}
