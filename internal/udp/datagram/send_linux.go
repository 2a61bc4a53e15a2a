package datagram

import (
	"errors"
	"net"
	"os"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/udp/gso"
	"github.com/ovnd/ovnd/internal/udp/sendq"
)

// A peer sends to one address from a socket.
type peer struct {
	socket *Socket
	route  Route
	addr   gso.Addr
	noGSO  gso.Fallback
}

// To returns the sender to a peer.
func (s *Socket) To(to Route) Sender { return s.peer(to) }

func (s *Socket) peer(to Route) *peer {
	return &peer{socket: s, route: to, addr: gso.AddrOf(to.Peer).From(to.Local)}
}

// self is promoted to the types that embed a peer, so that their runs can share one system call.
func (p *peer) self() *peer { return p }

var headers = sync.Pool{New: func() any { return new(gso.Batch) }}

// SendRuns implements [Sender].
func (p *peer) SendRuns(list []Queued) int {
	b := headers.Get().(*gso.Batch)
	defer headers.Put(b)
	sent, err := p.socket.sendTogether(b, list)
	if sent == 0 {
		p.sendAlone(b, &list[0], err)
	}
	return max(sent, 1)
}

// sendTogether sends the first runs of a list with one system call. It returns their number, or the error of the first.
// It sends none while datagrams are queued, and stops before a run that has to be sent singly.
func (s *Socket) sendTogether(b *gso.Batch, list []Queued) (sent int, err error) {
	if queue := s.queue.Load(); queue != nil && queue.Busy() {
		return 0, nil
	}
	n := 0
	for ; n < min(len(list), gso.MaxBatch); n++ {
		q := &list[n]
		to, ok := q.To.(interface{ self() *peer })
		if !ok || to.self().socket != s || q.Count() > 1 && (!s.segments || to.self().noGSO.Active()) {
			break
		}
		b.Set(n, &to.self().addr, q.Data, q.Size, q.TOS)
	}
	if n == 0 {
		return 0, nil
	}
	return s.send(b, n)
}

// sendAlone sends, queues or drops a run. failed is the error of the caller's own try, or nil.
func (p *peer) sendAlone(b *gso.Batch, q *Queued, failed error) {
	s, r := p.socket, q.Run
	write := func() (int, error) {
		return p.noGSO.Send(r.Data, r.Size, s.segments, func(data []byte) error {
			earlier := failed
			failed = nil
			return sendTwice(s.listener, earlier, func() error {
				b.Set(0, &p.addr, data, r.Size, r.TOS)
				_, err := s.send(b, 1)
				return err
			})
		})
	}
	sent, err := p.writeOrQueue(r, write)
	if errors.Is(err, unix.EAGAIN) && s.startQueue(q.Lost) {
		r.Data = r.Data[sent*r.Size:]
		sent, err = p.writeOrQueue(r, write)
	}
	if err != nil {
		r.Data = r.Data[sent*r.Size:]
		q.Lost(r, err)
	}
}

// writeOrQueue calls write, unless the run has to follow queued datagrams. It returns the number of datagrams that count as sent.
func (p *peer) writeOrQueue(r Run, write func() (int, error)) (int, error) {
	queue := p.socket.queue.Load()
	if queue == nil || len(r.Data) == 0 { // a queue takes no empty datagram
		return write()
	}
	return queue.Send(sendq.Run{To: p.route.Peer, From: p.route.Local, Data: r.Data, Size: r.Size, ECN: r.TOS, Flows: sendq.Flow(0)}, write)
}

// startQueue gives a socket whose line is full the queues of package sendq. A sender in a sandbox gets no back
// pressure, so without queues a burst would lose all datagrams that exceed the send buffer. lost gets the datagrams
// that the queues drop, of all flows. startQueue returns false for a socket that another owner may close.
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

func (s *Socket) send(b *gso.Batch, n int) (sent int, err error) {
	if !s.Control(func(fd int) { sent, err = b.Send(fd, n) }) {
		return 0, net.ErrClosed
	}
	return sent, err
}
