package traffic

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/dataplane/sched"
)

/* Request/response, like netperf's TCP_RR: each open connection carries one small request at a
time. Client and server each have one thread for all connections, as Redis and nginx do. */

const (
	// rrSize is the length of a request and of its response in bytes.
	rrSize = 100
	// rrWait is the longest wait for events in milliseconds. It delays the end.
	rrWait = 20
)

// rrAddr returns the address at which the sink at addr answers requests on open connections.
func rrAddr(addr netip.AddrPort) netip.AddrPort {
	return netip.AddrPortFrom(addr.Addr(), addr.Port()+4)
}

// A pollSet waits for several sockets in one thread. It owns them.
type pollSet struct {
	epoll   int
	sockets map[int]bool
	events  [64]unix.EpollEvent
}

func newPollSet() (*pollSet, error) {
	epoll, err := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	if err != nil {
		return nil, os.NewSyscallError("epoll_create1", err)
	}
	return &pollSet{epoll: epoll, sockets: make(map[int]bool)}, nil
}

// adopt moves a socket from the runtime's poller to the set, and returns its descriptor.
func (p *pollSet) adopt(conn syscallConn) (int, error) {
	defer conn.Close() //nolint:errcheck // the set has a duplicate
	fd, err := sched.Dup(conn)
	if err != nil {
		return -1, err
	}
	return fd, p.add(fd)
}

func (p *pollSet) add(fd int) error {
	p.sockets[fd] = true
	return os.NewSyscallError("epoll_ctl", unix.EpollCtl(p.epoll, unix.EPOLL_CTL_ADD, fd, &unix.EpollEvent{Events: unix.EPOLLIN, Fd: int32(fd)}))
}

func (p *pollSet) remove(fd int) {
	delete(p.sockets, fd)
	_ = unix.Close(fd)
}

func (p *pollSet) close() {
	for fd := range p.sockets {
		p.remove(fd)
	}
	_ = unix.Close(p.epoll)
}

// run calls readable for each socket that has data, until ctx ends or readable fails. timeout is
// that of epoll_wait(2).
func (p *pollSet) run(ctx context.Context, timeout int, readable func(fd int) error) error {
	for pace := (sched.Pace{}); ctx.Err() == nil; pace.Pass() {
		n, err := unix.EpollWait(p.epoll, p.events[:], timeout)
		if err != nil && !errors.Is(err, unix.EINTR) {
			return os.NewSyscallError("epoll_wait", err)
		}
		for _, ev := range p.events[:max(n, 0)] {
			if err := readable(int(ev.Fd)); err != nil {
				return err
			}
		}
	}
	return nil
}

// serveRR returns what arrives on the connections of l, until ctx ends. It counts the bytes.
func (s *Sink) serveRR(ctx context.Context, l *net.TCPListener) error {
	set, err := newPollSet()
	if err != nil {
		return err
	}
	defer set.close()
	listener, err := set.adopt(l)
	if err != nil {
		return err
	}
	defer onEnd(ctx, func() { _ = unix.Shutdown(listener, unix.SHUT_RDWR) })()
	defer sched.Reserve(1)()
	var buf [rrSize]byte
	return set.run(ctx, -1, func(fd int) error {
		if fd == listener {
			return s.acceptInto(set, listener)
		}
		n, err := unix.Read(fd, buf[:])
		if n > 0 {
			s.returned.Add(uint64(n))
			_, err = unix.Write(fd, buf[:n])
		}
		if n == 0 || err != nil {
			set.remove(fd) // a source that is stopped may reset its connections
		}
		return nil
	})
}

func (s *Sink) acceptInto(set *pollSet, listener int) error {
	conn, err := s.only.acceptRaw(listener, unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK)
	switch {
	case err == nil:
		return set.add(conn)
	case errors.Is(err, unix.EAGAIN), errors.Is(err, unix.ECONNABORTED):
		return nil
	}
	return os.NewSyscallError("accept", err)
}

// An rrClient sends the next request on a connection when the response has arrived.
type rrClient struct {
	*Source
	missing map[int]int // bytes of the response, by descriptor
	due     time.Time   // of the next request, with RRInterval
	buf     [rrSize]byte
}

func (s *Source) runRR(ctx context.Context) error {
	set, err := newPollSet()
	if err != nil {
		return err
	}
	defer set.close()
	for range s.spec.RR {
		conn, err := s.spec.dialTCP(ctx, s.spec.dialer(), rrAddr(s.spec.To))
		if err != nil {
			return err
		}
		if _, err := set.adopt(conn); err != nil {
			return err
		}
	}
	defer sched.Reserve(1)()
	c := rrClient{Source: s, missing: make(map[int]int), due: time.Now()}
	for fd := range set.sockets {
		if err := c.request(fd); err != nil {
			return err
		}
	}
	return set.run(ctx, rrWait, c.receive)
}

func (c *rrClient) request(fd int) error {
	if c.spec.RRInterval > 0 {
		c.due = c.due.Add(c.spec.RRInterval)
		gap := unix.NsecToTimespec(max(time.Until(c.due), 0).Nanoseconds())
		_ = unix.Nanosleep(&gap, nil) // after a signal one request is early
	}
	c.missing[fd] = rrSize
	c.echo.sent(uint16(fd), time.Now())
	if _, err := unix.Write(fd, c.buf[:]); err != nil {
		return fmt.Errorf("send a request: %w", err)
	}
	c.packets.Add(1)
	return nil
}

func (c *rrClient) receive(fd int) error {
	n, err := unix.Read(fd, c.buf[:c.missing[fd]])
	if n == 0 {
		err = io.ErrUnexpectedEOF
	}
	if err != nil {
		return fmt.Errorf("read a response: %w", err)
	}
	c.missing[fd] -= n
	if c.missing[fd] > 0 {
		return nil
	}
	c.echo.received(uint16(fd), time.Now())
	return c.request(fd)
}
