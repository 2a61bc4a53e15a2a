package sendq

import (
	"errors"
	"net"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/udp/gso"
)

const (
	// stallCheck is how often a waiting queue checks that the buffer drains, in milliseconds.
	stallCheck = 50
	// quantum is the debt that a destination pays off by skipping a turn.
	quantum = time.Millisecond
)

// drain sends the chunks of all queues in turns, until none is left.
func (s *Socket) drain() {
	var batch gso.Batch
	for d, c := s.nextTurn(); d != nil; d, c = s.nextTurn() {
		_, wait, _ := cutRun(c.Frames)
		deadline := c.queued + wait
		_ = s.awaitRoom(0, deadline) // d does not pay for the previous turn
		began := s.now()
		for frames := c.Frames; len(frames) > 0; {
			r, wait, rest := cutRun(frames)
			frames, deadline = rest, c.queued+wait
			s.sendQueued(&batch, d, r, deadline)
		}
		_ = s.awaitRoom(0, deadline) // d pays for its last run too
		s.endTurn(d, c, s.now()-began)
	}
}

// nextTurn returns the next chunk and its destination. If it returns nil, the goroutine must end.
//
// Turns are deficit round robin by time, as in Wi-Fi's airtime fairness: a destination owes the time for
// which its chunk has kept the socket busy. With equal bytes for all, the slowest line would set everyone's speed.
func (s *Socket) nextTurn() (*destination, *Chunk) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for len(s.turns) > 0 {
		d := s.turns[0]
		s.turns = s.turns[1:]
		if d.debt > 0 {
			d.debt -= quantum
			s.turns = append(s.turns, d)
			continue
		}
		c := d.Pop(s.now())
		d.sending, d.passed = c.flows, 0
		return d, c
	}
	s.busy.Store(false)
	return nil, nil
}

// awaitRoom waits until a queue may send a run of this cost. It returns an error if the run has to be dropped.
func (s *Socket) awaitRoom(cost int, deadline time.Duration) error {
	for before := 0; !s.closed.Load(); {
		if s.now() > deadline {
			return unix.ENOBUFS
		}
		n, err := unix.Poll([]unix.PollFd{{Fd: int32(s.fd), Events: unix.POLLOUT}}, stallCheck)
		if err != nil {
			continue // a signal
		}
		if n > 0 {
			return nil
		}
		// Destinations without a queue may keep the buffer more than half full for ever. So if the buffer does not drain,
		// this run uses their share of it, until those destinations get a queue too.
		room := s.room()
		if fits(cost, room) && room <= before {
			return nil
		}
		before = room
	}
	return net.ErrClosed
}

// sendQueued gives a run of d to the kernel. A run that has to be sent singly may wait for room several times.
func (s *Socket) sendQueued(batch *gso.Batch, d *destination, r Run, deadline time.Duration) {
	var to *gso.Addr
	if d.to.IsValid() {
		to = new(gso.AddrOf(d.to).From(d.from))
	}
	var err error = unix.EAGAIN
	for errors.Is(err, unix.EAGAIN) {
		if err = s.awaitRoom(r.Cost(), deadline); err == nil {
			var sent int
			sent, err = batch.SendRun(s.fd, to, &d.noGSO, r.Data, r.Size, r.ECN)
			r = r.after(sent)
		}
	}
	if err == nil {
		return
	}
	s.lost(r.Count(), len(r.Data), err)
	if errors.Is(err, unix.EMSGSIZE) {
		s.mu.Lock()
		defer s.mu.Unlock()
		d.tooBig = r.Size
	}
}

// endTurn releases a chunk, and removes the destination if its queue is empty.
func (s *Socket) endTurn(d *destination, c *Chunk, took time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	d.Release(c)
	if d.Empty() {
		delete(s.queues, d.to)
		destinations.Add(-1)
		return
	}
	d.sending = 0
	d.debt += took
	s.turns = append(s.turns, d)
}
