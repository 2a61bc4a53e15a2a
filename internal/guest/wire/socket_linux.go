package wire

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/dataplane/drops"
	"github.com/ovnd/ovnd/internal/udp/gso"
	"github.com/ovnd/ovnd/internal/udp/sendq"
)

const receiveBuffer, sendBuffer = drops.ReceiveBuffer, sendq.SocketBuffer

// A udpSocket sends and receives runs of datagrams (UDP_SEGMENT, UDP_GRO), several with one system call.
// Its descriptor is outside of Go's poller, where each datagram would wake a thread.
type udpSocket struct {
	read     func() (bytes int, more bool) // for the poller
	readFD   int
	queues   *sendq.Socket
	segments bool // the kernel has UDP_SEGMENT

	pollMu      sync.Mutex
	stopPolling func() // nil once the socket is closed

	fdMu sync.RWMutex // writers of datagrams share it
	fd   int          // -1 once the socket is closed
}

// open takes over conn, also if it fails, and passes its datagrams to s.
func (u *udpSocket) open(conn *net.UDPConn, s *Socket) error {
	fd, err := takeDescriptor(conn)
	if err != nil {
		return err
	}
	_ = gso.EnableGRO(fd) // single datagrams work too
	u.readFD, u.read = fd, newReader(fd, s)
	u.segments = gso.CanSegment(fd)
	u.queues = sendq.NewSocket(fd, s.counters.lostInQueue)
	u.pollMu.Lock()
	defer u.pollMu.Unlock()
	u.fdMu.Lock()
	defer u.fdMu.Unlock()
	u.fd = fd
	if u.stopPolling, err = (ownGoroutine{}).Poll(fd, u.read); err != nil {
		_ = unix.Close(fd)
	}
	return err
}

// newReader returns a function that delivers one batch of runs to s. Their packets are joined together,
// and of consecutive acknowledgments only the last is delivered.
func newReader(fd int, s *Socket) func() (bytes int, more bool) {
	in, to := gso.NewReader(fd, gso.BulkMessages), newReceiver()
	in.Raw = true
	return func() (bytes int, more bool) {
		n, err := in.Read(gso.BulkMessages)
		if err != nil {
			return 0, !errors.Is(err, unix.EAGAIN) // others report an ICMP error, once
		}
		for i := range n {
			m := in.Message(i)
			bytes += len(m.Data)
			s.handle(to, m.Data, m.SegSize, netip.AddrPortFrom(m.From, m.Port))
		}
		to.flush()
		return bytes, n == gso.BulkMessages
	}
}

// admits reports whether the socket has room for all of the runs.
func (u *udpSocket) admits(runs []sendq.Run) bool {
	cost := 0
	for _, r := range runs {
		cost += r.Cost()
	}
	return u.queues.Admits(cost)
}

// send sends a run by calling write, or queues it if its line is full.
func (u *udpSocket) send(r sendq.Run, write func() (int, error)) (int, error) {
	return u.queues.Send(r, write)
}

// busy reports whether datagrams are queued.
func (u *udpSocket) busy() bool { return u.queues.Busy() }

// A sendCall has the arguments of one system call. They are pooled, because they escape to the heap.
type sendCall struct {
	batch gso.Batch
	addr  gso.Addr
}

var sendCalls = sync.Pool{New: func() any { return new(sendCall) }}

// write sends at most maxBatchRuns runs, in order. It returns how many it has sent, or the error of the
// first. It never waits for room, because a worker of the switch may be the caller.
func (u *udpSocket) write(runs []sendq.Run, to netip.AddrPort) (sent int, err error) {
	c := sendCalls.Get().(*sendCall)
	defer sendCalls.Put(c)
	var addr *gso.Addr
	if to.IsValid() {
		c.addr = gso.AddrOf(to)
		addr = &c.addr
	}
	for i, r := range runs {
		c.batch.Set(i, addr, r.Data, r.Size, 0)
	}
	u.fdMu.RLock()
	defer u.fdMu.RUnlock()
	if u.fd < 0 {
		return 0, net.ErrClosed
	}
	return c.batch.Send(u.fd, len(runs))
}

// takeDescriptor closes conn, and returns a duplicate of its descriptor. Package sched has the like, but
// also changes GOMAXPROCS, and so has no place in programs with ovnet.
func takeDescriptor(conn *net.UDPConn) (dup int, err error) {
	defer conn.Close()
	raw, _ := conn.SyscallConn() // it fails only for a nil conn
	if closed := raw.Control(func(fd uintptr) { dup, err = duplicate(int(fd)) }); closed != nil {
		return -1, closed
	}
	return dup, err
}

func duplicate(fd int) (int, error) {
	dup, err := unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 3)
	if err != nil {
		return -1, fmt.Errorf("duplicate the UDP socket: %w", err)
	}
	return dup, nil
}

// setPoller changes who reads the socket.
func (u *udpSocket) setPoller(p Poller) (err error) {
	u.pollMu.Lock()
	defer u.pollMu.Unlock()
	if u.stopPolling == nil {
		return nil
	}
	u.stopPolling()
	if p == nil {
		p = ownGoroutine{}
	}
	if u.stopPolling, err = p.Poll(u.readFD, u.read); err != nil {
		u.stopPolling = func() {} // no probe passes now, so packets take the TLS connection
	}
	return err
}

// dropped returns the number of datagrams, or runs of them, that the kernel has dropped.
func (u *udpSocket) dropped() uint64 {
	u.fdMu.RLock()
	defer u.fdMu.RUnlock()
	return drops.OfSocket(u.fd)
}

func (u *udpSocket) close() {
	u.pollMu.Lock()
	defer u.pollMu.Unlock()
	if u.stopPolling == nil {
		return
	}
	u.stopPolling()
	u.stopPolling = nil
	u.queues.Close()
	u.fdMu.Lock()
	defer u.fdMu.Unlock()
	_ = unix.Close(u.fd)
	u.fd = -1
}

// ownGoroutine is the [Poller] of a socket without a switch. It waits in Go's poller.
type ownGoroutine struct{}

// Poll implements [Poller].
func (ownGoroutine) Poll(fd int, read func() (bytes int, more bool)) (stop func(), err error) {
	dup, err := duplicate(fd)
	if err != nil {
		return nil, err
	}
	file := os.NewFile(uintptr(dup), "udp") // it does not block, so Go's poller gets it
	raw, _ := file.SyscallConn()            // it fails only for a nil file
	var stopped atomic.Bool
	var reading sync.WaitGroup
	reading.Go(func() {
		// If the socket is empty, Go's poller waits without a system call that only returns EAGAIN.
		again := func(uintptr) bool {
			_, more := read()
			return more
		}
		for !stopped.Load() {
			if raw.Read(again) != nil && !stopped.Load() {
				time.Sleep(readErrorPause)
			}
		}
	})
	return func() {
		stopped.Store(true)
		_ = file.Close()
		reading.Wait()
	}, nil
}

// lostInQueue counts datagrams that already count as sent. Counters never fall, so as in the switch these come back
// from the wire and are dropped. Otherwise more packets would leave this end than have entered it.
func (c *Counters) lostInQueue(datagrams, bytes int, _ error) {
	c.received(datagrams, bytes-datagrams*overhead)
	c.Drop(DropSend, datagrams)
}
