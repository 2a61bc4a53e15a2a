package sendq

import (
	"encoding/binary"
	"errors"
	"math"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/proc/budget"
	"github.com/ovnd/ovnd/internal/udp/gso"
)

/* A full line must delay only the packets that need it.

A datagram counts against its socket's send buffer until the network card has sent it, so an upload
that is faster than the card fills the buffer. If the sender then sleeps in sendmsg(2), all its other
packets wait too. If it drops, TCP loses 64 KiB at a time. And in both cases the socket is of no use
to destinations behind other cards, because the kernel has one account for all of them.

So bulk data never gets the whole buffer:

	below 1/2   the kernel reports POLLOUT, and the queues send (drain_linux.go)
	below 3/4   destinations without a queue send at once; beyond it, their bulk data starts a queue
	the rest    is for small packets

A destination that fills its line soon has a queue, and from then on it keeps the buffer only half
full. That is enough to keep the card busy, and it leaves room for all others. A destination that has got a queue only by chance empties that queue in its first turn.

A flow keeps its order: no run passes a queued run with which it shares a flow. */

const (
	// maxWaiting is the number of chunks that may wait for one destination. They hold the
	// largest window of a TCP connection with Linux's defaults.
	maxWaiting = 64
	// waitingBytes is the budget of all sockets of this process, and maxDestinations the number of their queues.
	waitingBytes    = 8 << 20
	maxDestinations = 256
	// standingDelay is the delay that CoDel accepts beyond its target. After a loss CUBIC sends 30 % less,
	// and this reserve keeps a line with a round trip of 100 ms busy meanwhile.
	standingDelay = 45 * time.Millisecond
	// maxTCPWait replaces maxWait for TCP, which CoDel slows down. The limit is meant for a line that has stalled. On a
	// slow line, TCP's slow start can queue several seconds of data, and losing that data would cost throughput.
	maxTCPWait = 10 * time.Second
	// sparseBytes of other flows may pass a queue for each chunk that it sends, like the new flows of
	// fq_codel (RFC 8290). A flow that needs more is a bulk flow too, and joins the queue.
	sparseBytes = 16 << 10
	// maxOvershoot is how many bytes bulk data may take beyond three quarters of the buffer. It is less than
	// the last quarter, which has 104 KiB with Linux's default limit: a full buffer refuses small packets too.
	maxOvershoot = 80 << 10
	// A run in a chunk follows its length (2 bytes), its datagrams' size (2), its deadline
	// in milliseconds after the chunk's first run (2), and its ECN field (1).
	runHeaderLen = 7
)

var (
	waitingBudget = NewBudget(waitingBytes)
	destinations  atomic.Int32
)

// A Socket sends on a UDP socket without ever waiting. Its queues extend the socket's send buffer,
// so a queued datagram counts as sent. It is safe for concurrent use.
type Socket struct {
	fd       int
	lost     func(datagrams, bytes int, err error)
	opened   time.Time
	credit   atomic.Int64 // bytes that may be sent before the kernel is asked again
	lastRoom atomic.Int64 // the kernel's last answer
	busy     atomic.Bool  // there are queues, and their goroutine runs; set with mu held
	closed   atomic.Bool  // set with mu held
	drainer  sync.WaitGroup

	mu     sync.Mutex
	queues map[netip.AddrPort]*destination
	turns  []*destination // the next one first; without the one that is sending
}

// A destination has the runs that wait for one address.
type destination struct {
	Queue
	to      netip.AddrPort
	from    gso.Source
	noGSO   gso.Fallback
	sending Flows         // of the chunk that has left the queue, but is not sent yet
	passed  int           // bytes that have bypassed the queue since it last sent a chunk
	tooBig  int           // a size of datagrams that the kernel has refused; 0: none
	debt    time.Duration // see [Socket.nextTurn]
}

// NewSocket returns a Socket for fd, which it does not own. lost gets the datagrams that
// counted as sent, but then could not leave their queue.
func NewSocket(fd int, lost func(datagrams, bytes int, err error)) *Socket {
	return &Socket{fd: fd, lost: lost, opened: time.Now(), queues: make(map[netip.AddrPort]*destination)}
}

// FD returns the descriptor, for the sends that [Socket.Admits].
func (s *Socket) FD() int { return s.fd }

// Busy reports whether datagrams are queued.
func (s *Socket) Busy() bool { return s.busy.Load() }

// Admits reports whether the caller may give runs to the kernel itself; cost is the sum of their [Run.Cost].
// If not, or if the kernel refuses a run, the caller passes the runs to Send.
func (s *Socket) Admits(cost int) bool { return !s.Busy() && s.hasRoom(cost) }

// hasRoom reports whether bulk data of this cost may go to the kernel at once.
func (s *Socket) hasRoom(cost int) bool {
	// Asking the kernel takes a system call, so each answer grants a credit for the next sends.
	// The credit is only half of the free room, because costs are estimates, and because queued runs and small packets do
	// not use up credit.
	if s.credit.Add(-int64(cost)) >= 0 {
		return true
	}
	room := s.room()
	s.credit.Store(int64(room/2 - cost))
	// If there are queues, a slow line has filled the buffer, and may need seconds to make room. Other destinations
	// must not wait for that, but the kernel does not tell which card a datagram takes. So such a destination simply
	// sends. A fast card frees the memory at once, and the buffer is no fuller at the next call. If the buffer is fuller,
	// the last run went to a slow line too, and this run starts a queue.
	isFuller := s.lastRoom.Swap(int64(room)) > int64(room)
	mayTry := s.Busy() && !isFuller
	return fits(cost, room) || mayTry
}

// fits reports whether bulk data starts below three quarters of the buffer, and leaves space for small packets.
func fits(cost, room int) bool { return room > max(cost-maxOvershoot, 0) }

// room returns the bytes that are free below three quarters of the buffer.
func (s *Socket) room() int {
	info := budget.SocketMemory(s.fd)
	if info[unix.SK_MEMINFO_SNDBUF] == 0 {
		return ChunkLen // this kernel does not tell, so only EAGAIN starts a queue
	}
	return int(info[unix.SK_MEMINFO_SNDBUF]/4*3) - int(info[unix.SK_MEMINFO_WMEM_ALLOC])
}

// Send sends a run by calling write, which must not wait, and queues a copy of the datagrams that find no room. It returns the
// number of datagrams that count as sent. The error is that of write, or unix.ENOBUFS.
func (s *Socket) Send(r Run, write func() (sent int, err error)) (sent int, err error) {
	if r.Flows == 0 || max(len(r.Data), r.Size) > math.MaxUint16 {
		return write()
	}
	if s.mayPass(r) && (r.isSmall() || s.hasRoom(r.Cost())) {
		if sent, err = write(); !errors.Is(err, unix.EAGAIN) {
			return sent, err
		}
	}
	if sent += s.enqueue(r.after(sent)); sent < r.Count() {
		return sent, unix.ENOBUFS
	}
	return sent, nil
}

func (r Run) isSmall() bool { return len(r.Data) < minBulkPacket }

func (r Run) maxWait() time.Duration {
	if onlyTCP := uint32(r.Flows) == 0; onlyTCP {
		return maxTCPWait
	}
	return maxWait
}

// mayPass reports whether a run may bypass the runs that wait for its destination.
func (s *Socket) mayPass(r Run) bool {
	if !s.Busy() {
		return true
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	d := s.queues[r.To]
	switch {
	case d == nil:
		return true
	case d.tooBig > 0 && r.Size >= d.tooBig:
		return true // only the caller can tell the packet's sender about the path's MTU
	case d.flows()&r.Flows != 0:
		return false
	case r.isSmall():
		return true
	}
	d.passed += len(r.Data)
	return d.passed <= sparseBytes
}

// flows returns the flows that have datagrams waiting.
func (d *destination) flows() Flows {
	flows := d.sending
	for c := d.head; c != nil; c = c.next {
		flows |= c.flows
	}
	return flows
}

// enqueue copies a run to the queue of its destination, and returns how many datagrams it has taken.
func (s *Socket) enqueue(r Run) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	d := s.destinationLocked(r.To, r.From)
	if d == nil {
		return 0
	}
	if d.ShouldDrop(r.Size) {
		if r.Data = r.Data[:(r.Count()-1)*r.Size]; len(r.Data) == 0 {
			return 0
		}
	}
	now := s.now()
	c, err := d.Tail(runHeaderLen+len(r.Data), now)
	if err != nil {
		return 0
	}
	c.Frames = binary.BigEndian.AppendUint16(c.Frames, uint16(len(r.Data)))
	c.Frames = binary.BigEndian.AppendUint16(c.Frames, uint16(r.Size))
	c.Frames = binary.BigEndian.AppendUint16(c.Frames, uint16((now + r.maxWait() - c.queued).Milliseconds()))
	c.Frames = append(append(c.Frames, r.ECN), r.Data...)
	c.flows |= r.Flows
	return r.Count()
}

// cutRun returns the first run that enqueue has written to a chunk, its deadline after the chunk's time, and the rest.
func cutRun(frames []byte) (r Run, wait time.Duration, rest []byte) {
	end := runHeaderLen + int(binary.BigEndian.Uint16(frames))
	r = Run{Data: frames[runHeaderLen:end], Size: int(binary.BigEndian.Uint16(frames[2:])), ECN: frames[6]}
	return r, time.Duration(binary.BigEndian.Uint16(frames[4:])) * time.Millisecond, frames[end:]
}

// destinationLocked returns the queue for an address, or nil if it cannot get one.
func (s *Socket) destinationLocked(to netip.AddrPort, from gso.Source) *destination {
	if s.closed.Load() {
		return nil
	}
	if d := s.queues[to]; d != nil {
		return d
	}
	if destinations.Add(1) > maxDestinations {
		destinations.Add(-1)
		return nil
	}
	d := &destination{Budget: waitingBudget, limit: maxWaiting, slack: standingDelay, to: to, from: from}
	s.queues[to], s.turns = d, append(s.turns, d)
	if !s.busy.Swap(true) {
		s.drainer.Go(s.drain)
	}
	return d
}

func (s *Socket) now() time.Duration { return time.Since(s.opened) }

// Close drops the queued datagrams. Afterwards the caller may close the descriptor.
func (s *Socket) Close() {
	s.mu.Lock()
	s.closed.Store(true)
	s.mu.Unlock()
	s.drainer.Wait()
}
