package datagram

import (
	"errors"
	"net"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/netutil/gso"
)

// A peer sends to one address from a socket.
type peer struct {
	socket *Socket
	route  Route
	addr   gso.Addr
}

// To returns the sender to a peer.
func (s *Socket) To(to Route) Sender { return s.peer(to) }

func (s *Socket) peer(to Route) *peer { return &peer{s, to, gso.AddrOf(to.Peer).From(to.Local)} }

// Embedding a peer makes a type a sender that can share its system calls.
func (p *peer) self() *peer { return p }

var headers = sync.Pool{New: func() any { return new(gso.Batch) }}

// SendRuns implements [Sender].
func (p *peer) SendRuns(list []Queued) int {
	b := headers.Get().(*gso.Batch)
	defer headers.Put(b)
	s, n := p.socket, 0
	for ; n < min(len(list), gso.MaxBatch); n++ {
		q := &list[n]
		to, ok := q.To.(interface{ self() *peer })
		if !ok || to.self().socket != s || !s.segments && q.Count() > 1 {
			break
		}
		b.Set(n, &to.self().addr, q.Data, q.Size, q.TOS)
	}
	var failed error
	if n > 0 {
		var sent int
		if sent, failed = s.send(b, n); failed == nil {
			return sent
		}
		if list[0].Count() > 1 && errors.Is(failed, unix.EMSGSIZE) { // the kernel fragments no datagram of a run
			failed = nil
		}
	}
	list[0].sendEach(s.listener, failed, func(r Run) error {
		b.Set(0, &p.addr, r.Data, r.Size, r.TOS)
		_, err := s.send(b, 1)
		return err
	})
	return 1
}

func (s *Socket) send(b *gso.Batch, n int) (sent int, err error) {
	if !s.Control(func(fd int) { sent, err = b.Send(fd, n) }) {
		return 0, net.ErrClosed
	}
	return sent, err
}
