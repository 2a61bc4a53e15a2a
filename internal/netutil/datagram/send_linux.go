package datagram

import (
	"errors"
	"net"
	"os"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/netutil/gso"
	"github.com/ovnd/ovnd/internal/netutil/sendq"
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
	s := p.socket
	if queue := s.queue.Load(); queue != nil && queue.Busy() {
		p.sendBehind(queue, b, &list[0])
		return 1
	}
	n := 0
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
	}
	if errors.Is(failed, unix.EAGAIN) && s.startQueue(list[0].Lost) {
		p.sendBehind(s.queue.Load(), b, &list[0])
		return 1
	}
	if list[0].Count() > 1 && errors.Is(failed, unix.EMSGSIZE) { // the kernel fragments no datagram of a run
		failed = nil
	}
	list[0].sendEach(s.listener, failed, func(r Run) error { return p.sendRun(b, r) })
	return 1
}

// startQueue gives a socket whose line is full the queues of package sendq. A sender in a sandbox feels no back pressure,
// so without them a burst would lose all that exceeds the send buffer. lost gets their drops, of whichever flow. It returns
// false for a socket that another owner may close.
func (s *Socket) startQueue(lost func(Run, error)) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if file, isOwn := s.file.(*os.File); isOwn && s.segments && !s.closed && s.queue.Load() == nil {
		s.queue.Store(sendq.NewSocket(int(file.Fd()), func(datagrams, _ int, err error) {
			lost(Run{Data: make([]byte, datagrams), Size: 1}, err) // only their number is known
		}))
	}
	return !s.closed && s.queue.Load() != nil
}

// sendBehind sends q after the datagrams that wait for its peer.
func (p *peer) sendBehind(queue *sendq.Socket, b *gso.Batch, q *Queued) {
	// Ethernet's MTU less the IPv6 and UDP headers. Larger datagrams go singly, because the kernel fragments no run.
	const maxUnfragmented = 1452
	count := maxRunCount
	if q.Size > maxUnfragmented {
		count = 1
	}
	for r := range q.Split(count) {
		run := sendq.Run{To: p.route.Peer, From: p.route.Local, Data: r.Data, Size: r.Size, ECN: r.TOS}
		if len(r.Data) > 0 { // a queue takes no empty datagram
			run.Flows = sendq.Flow(0)
		}
		sent, err := queue.Send(run, func() (int, error) {
			if err := p.sendRun(b, r); err != nil {
				return 0, err
			}
			return r.Count(), nil
		})
		if err != nil {
			r.Data = r.Data[sent*r.Size:]
			q.Lost(r, err)
		}
	}
}

func (p *peer) sendRun(b *gso.Batch, r Run) error {
	b.Set(0, &p.addr, r.Data, r.Size, r.TOS)
	_, err := p.socket.send(b, 1)
	return err
}

func (s *Socket) send(b *gso.Batch, n int) (sent int, err error) {
	if !s.Control(func(fd int) { sent, err = b.Send(fd, n) }) {
		return 0, net.ErrClosed
	}
	return sent, err
}
