package traffic

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/dataplane/sched"
	"github.com/ovnd/ovnd/internal/udp/datagram"
)

// connectTimeout limits the life of one connection of a source that opens many.
const connectTimeout = 10 * time.Second

// GreetAddr returns the address at which the sink at addr greets connections (TCP)
// and returns datagrams (UDP).
func GreetAddr(addr netip.AddrPort) netip.AddrPort {
	return netip.AddrPortFrom(addr.Addr(), addr.Port()+1)
}

// requestAddr returns the address at which the sink at addr answers requests.
func requestAddr(addr netip.AddrPort) netip.AddrPort {
	return netip.AddrPortFrom(addr.Addr(), addr.Port()+2)
}

// greeter accepts connections, writes one byte to each and closes it. With request it
// reads one byte first. The server closes first, so that TIME-WAIT does not occupy the
// client's ports.
func (s *Sink) greeter(ctx context.Context, l *net.TCPListener, request bool) error {
	file, err := blocking(l)
	if err != nil {
		return fmt.Errorf("traffic sink: %w", err)
	}
	defer file.Close()
	fd := int(file.Fd())
	if request { // accept then returns connections whose request has come
		if err := unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_DEFER_ACCEPT, int(connectTimeout/time.Second)); err != nil {
			return fmt.Errorf("traffic sink: TCP_DEFER_ACCEPT: %w", err)
		}
	}
	defer onEnd(ctx, func() { _ = unix.Shutdown(fd, unix.SHUT_RDWR) })()
	defer sched.Reserve(1)()
	var scheduler sched.Pace
	for {
		scheduler.Pass()
		conn, err := s.only.acceptRaw(fd, unix.SOCK_CLOEXEC)
		switch {
		case err == nil:
			if !request || hasRequest(conn) {
				_, _ = unix.Write(conn, []byte{'!'})
			}
			_ = unix.Close(conn)
		case !errors.Is(err, unix.EINTR) && !errors.Is(err, unix.ECONNABORTED):
			return stopped(ctx, fmt.Errorf("traffic sink: accept: %w", err))
		}
	}
}

// hasRequest reads the byte that a client has sent. It waits only for a client that has connected
// before TCP_DEFER_ACCEPT was set.
func hasRequest(conn int) bool {
	n, _, err := unix.Recvfrom(conn, make([]byte, 1), unix.MSG_DONTWAIT)
	if errors.Is(err, unix.EAGAIN) {
		n, _ = unix.Poll([]unix.PollFd{{Fd: int32(conn), Events: unix.POLLIN}}, int(connectTimeout.Milliseconds()))
		return n != 0 && hasRequest(conn)
	}
	return n == 1
}

// runConnect keeps a number of connections open, each replaced when it ends, and
// counts those that were greeted.
func (s *Source) runConnect(ctx context.Context) error {
	// Allow ports of connections that ended a second ago to be used again. The
	// setting belongs to the network namespace.
	if err := os.WriteFile("/proc/sys/net/ipv4/tcp_tw_reuse", []byte("1"), 0o644); err != nil {
		return err
	}
	o, err := newOpener(&s.spec)
	if err != nil {
		return err
	}
	defer o.close()
	defer sched.Reserve(1)()
	for range s.spec.Connect {
		if err := o.open(); err != nil {
			return err
		}
	}
	var scheduler sched.Pace
	for looked := time.Now(); ctx.Err() == nil; scheduler.Pass() {
		greeted, err := o.wait()
		if err != nil {
			return stopped(ctx, err)
		}
		s.packets.Add(uint64(greeted))
		if now := time.Now(); now.Sub(looked) > time.Second {
			looked = now
			if o.stuck(now) {
				return fmt.Errorf("a connection to %s was not greeted in %v", s.spec.To, connectTimeout)
			}
		}
	}
	return nil
}

// An opener opens connections and waits for all of them in one thread: waking a
// thread for each would take longer than the connection itself.
type opener struct {
	epoll   int
	family  int
	to      unix.Sockaddr
	request []byte // for the proxy, then for the sink; nil: none
	proxied bool
	conns   map[int32]connection // open connections, by descriptor
	events  [64]unix.EpollEvent
}

type connection struct {
	since time.Time
	asked bool // the request was sent
}

func newOpener(spec *Spec) (*opener, error) {
	epoll, err := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("epoll: %w", err)
	}
	o := &opener{epoll: epoll, conns: make(map[int32]connection)}
	to := GreetAddr(spec.To)
	if spec.Request {
		to = requestAddr(spec.To)
	}
	o.proxied = spec.SOCKS.IsValid()
	if o.proxied {
		o.request = socksRequest(netip.AddrPortFrom(spec.SOCKSTo, to.Port()))
		to = spec.SOCKS
	}
	if spec.Request {
		o.request = append(o.request, '?')
	}
	o.family, o.to = datagram.Sockaddr(to)
	return o, nil
}

func (o *opener) close() {
	for fd := range o.conns {
		_ = unix.Close(int(fd))
	}
	_ = unix.Close(o.epoll)
}

// stuck reports whether a connection has been open for longer than connectTimeout.
func (o *opener) stuck(now time.Time) bool {
	for _, c := range o.conns {
		if now.Sub(c.since) > connectTimeout {
			return true
		}
	}
	return false
}

// open starts one connection.
func (o *opener) open() error {
	fd, err := unix.Socket(o.family, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("socket: %w", err)
	}
	o.conns[int32(fd)] = connection{since: time.Now()}
	if err := unix.Connect(fd, o.to); err != nil && !errors.Is(err, unix.EINPROGRESS) {
		return fmt.Errorf("connect: %w", err)
	}
	// The greeting need not wake the thread: the server closes right after it.
	ev := unix.EpollEvent{Events: unix.EPOLLRDHUP, Fd: int32(fd)}
	if o.request != nil {
		ev.Events |= unix.EPOLLOUT | unix.EPOLLET
	}
	if err := unix.EpollCtl(o.epoll, unix.EPOLL_CTL_ADD, fd, &ev); err != nil {
		return fmt.Errorf("epoll: %w", err)
	}
	return nil
}

// wait waits for events, at most a tenth of a second. It replaces each connection
// that has ended.
func (o *opener) wait() (greeted int, err error) {
	n, err := unix.EpollWait(o.epoll, o.events[:], 100)
	if err != nil && !errors.Is(err, unix.EINTR) {
		return 0, fmt.Errorf("epoll: %w", err)
	}
	for _, ev := range o.events[:max(n, 0)] {
		switch {
		case ev.Events&(unix.EPOLLRDHUP|unix.EPOLLERR|unix.EPOLLHUP) != 0:
			if err := o.end(ev.Fd); err != nil {
				return greeted, err
			}
			greeted++
			if err := o.open(); err != nil {
				return greeted, err
			}
		case !o.conns[ev.Fd].asked:
			o.conns[ev.Fd] = connection{since: o.conns[ev.Fd].since, asked: true}
			if _, err := unix.Write(int(ev.Fd), o.request); err != nil {
				return greeted, fmt.Errorf("send the request: %w", err)
			}
		}
	}
	return greeted, nil
}

// end reads what the server sent and closes the connection.
func (o *opener) end(fd int32) error {
	var buf [64]byte
	n, err := unix.Read(int(fd), buf[:])
	if err != nil {
		return fmt.Errorf("connection: %w", err)
	}
	greeting := buf[:n]
	if o.proxied {
		if greeting, err = afterSOCKS(greeting); err != nil {
			return err
		}
	}
	if len(greeting) != 1 {
		return errors.New("connection ended without a greeting")
	}
	delete(o.conns, fd)
	return unix.Close(int(fd))
}
