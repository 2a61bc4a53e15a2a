// Package sockets gives a process TCP sockets of another network namespace. With them it
// connects to servers there through the kernel alone, from any address:
//
//	client ── host's socket ── splice ── socket in the namespace ── lo ── server
//
// The namespace's owner calls [Prepare] once, and [Open] whenever the [Pool] needs more. Packets
// of these sockets have a mark, and so have the answers: a routing rule keeps them in the
// namespace, whatever their addresses.
package sockets

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/proc/budget"
	"github.com/ovnd/ovnd/internal/sandbox/internal/sys"
)

const (
	// Batch is the number of sockets to open at a time. A pool requests more when half
	// of them are used.
	Batch = 32

	// mark is that of the packets, and the number of the routing table for them.
	mark = 0x6f766e
	// answerTimeout is how long Take waits for sockets.
	answerTimeout = time.Second
	// idleTimeout is how long unused sockets stay open.
	idleTimeout = 5 * time.Second
	// shortagePause is how long a pool asks for no sockets after this process had no room for some.
	shortagePause = time.Second
	// standInTime is how long a listener of [Pool.Abort] stays. A server may delay its ACK by 200 ms.
	standInTime = time.Second
)

// Errors of [Pool.Take].
var (
	ErrNone          = errors.New("the namespace provides no sockets")
	ErrNoDescriptors = errors.New("this process or the owner of the namespace has no descriptors left")
	errNoAnswer      = errors.New("the owner of the namespace did not provide sockets in time")
)

// sysctls make a server's socket answer with the mark of the packets that it receives,
// and allow ports of ended connections to be used again after a second.
var sysctls = []string{"tcp_tw_reuse", "fwmark_reflect", "tcp_fwmark_accept"}

// Prepare sets up the calling thread's network namespace. sys is its directory of sysctls,
// /proc/sys. The caller needs the rights of the namespace's owner.
func Prepare(sys string) error {
	lo, err := netlink.LinkByName("lo")
	if err != nil {
		return fmt.Errorf("find lo: %w", err)
	}
	every := &net.IPNet{IP: net.IPv4zero.To4(), Mask: net.CIDRMask(0, 32)}
	route := &netlink.Route{
		LinkIndex: lo.Attrs().Index, Dst: every, Table: mark, Type: unix.RTN_LOCAL, Scope: netlink.SCOPE_HOST,
	}
	if err := netlink.RouteAdd(route); err != nil {
		return fmt.Errorf("add route for marked packets: %w", err)
	}
	rule := netlink.NewRule()
	rule.Family, rule.Mark, rule.Table = netlink.FAMILY_V4, mark, mark
	if err := netlink.RuleAdd(rule); err != nil {
		return fmt.Errorf("add rule for marked packets: %w", err)
	}
	for _, name := range sysctls {
		if err := os.WriteFile(filepath.Join(sys, "net/ipv4", name), []byte("1"), 0); err != nil {
			return fmt.Errorf("set sysctl: %w", err)
		}
	}
	return nil
}

// Prepared reports whether Prepare has succeeded in this network namespace and its
// settings were not changed since.
func Prepared(sys string) bool {
	for _, name := range sysctls {
		value, err := os.ReadFile(filepath.Join(sys, "net/ipv4", name))
		if err != nil || !bytes.Equal(bytes.TrimSpace(value), []byte("1")) {
			return false
		}
	}
	return true
}

// Open opens a batch of sockets in the calling thread's network namespace, or fewer if
// descriptors run out. The caller closes them after sending them.
func Open() (fds []int) {
	for range Batch {
		fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, unix.IPPROTO_TCP)
		if err != nil {
			break
		}
		fds = append(fds, fd)
	}
	return fds
}

// Take returns a non-blocking socket, bound to from, which may be any IPv4 address: a server
// sees a connection from there. If another connection has the port, the socket gets a free
// one. The caller closes the socket. Take does not block if ctx has ended.
func (p *Pool) Take(ctx context.Context, from netip.AddrPort) (fd int, err error) {
	if !from.Addr().Is4() {
		return -1, ErrNone
	}
	if fd, err = p.take(ctx); err != nil {
		return -1, err
	}
	err = unix.Bind(fd, &unix.SockaddrInet4{Addr: from.Addr().As4(), Port: int(from.Port())})
	if errors.Is(err, unix.EADDRINUSE) && from.Port() != 0 {
		err = unix.Bind(fd, &unix.SockaddrInet4{Addr: from.Addr().As4()})
	}
	if err != nil {
		_ = unix.Close(fd)
		return -1, fmt.Errorf("socket of another namespace: bind to %s: %w", from, err)
	}
	return fd, nil
}

// TakePlain returns a non-blocking IPv4 socket without the mark. Its packets take the namespace's own routes and
// source addresses, as those of the processes there do. The caller closes the socket.
func (p *Pool) TakePlain(ctx context.Context) (fd int, err error) {
	if fd, err = p.take(ctx); err != nil {
		return -1, err
	}
	if err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_MARK, 0); err != nil {
		_ = unix.Close(fd)
		return -1, fmt.Errorf("socket of another namespace: remove its mark: %w", err)
	}
	return fd, nil
}

// Abort resets the connection of a socket from Take that still has data on its way, and closes the socket. It does not block.
//
// On the loopback interface a reset can overtake data that another CPU is sending. The server then ignores the reset, and
// asks for another with an ACK (RFC 5961). The kernel does not answer that for a closed socket, because the socket's address
// is not its own. It does for a transparent listener, so one stands in for the socket for a moment.
func (p *Pool) Abort(fd int) {
	go func() {
		listener, err := p.listenInPlaceOf(fd)
		_ = unix.SetsockoptLinger(fd, unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1}) // every socket supports SO_LINGER
		_ = unix.Close(fd)
		if err == nil { // otherwise the sandbox has ended, or descriptors are short, and the one reset has to do
			time.AfterFunc(standInTime, func() { _ = unix.Close(listener) })
		}
	}()
}

// listenInPlaceOf returns a listener on the local address of a connected socket. Only marked packets can reach it.
func (p *Pool) listenInPlaceOf(fd int) (listener int, err error) {
	at, err := unix.Getsockname(fd)
	if err != nil {
		return -1, err
	}
	if listener, err = p.take(context.Background()); err != nil {
		return -1, err
	}
	share := func(fd int) error { return unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1) }
	if err = errors.Join(share(fd), share(listener), unix.Bind(listener, at)); err == nil {
		err = unix.Listen(listener, 0)
	}
	if err != nil {
		_ = unix.Close(listener)
	}
	return listener, err
}

// A Pool has sockets that no connection has used yet. All methods are safe for concurrent
// use.
type Pool struct {
	ask func() error

	mu          sync.Mutex
	free        []int
	coming      chan struct{} // closed when the sockets come that were asked for; nil: none were
	none        bool          // no socket came when some were asked for last
	err         error         // why there are none, and will be none; nil: there may be
	idle        *time.Timer   // closes free
	pausedUntil time.Time     // see shortagePause
}

// NewPool returns a pool that calls ask to request a batch of sockets, which Add
// receives. If err is not nil there are no sockets, and Take returns it.
func NewPool(ask func() error, err error) *Pool { return &Pool{ask: ask, err: err} }

// take returns a socket. It requests more before the last one is used.
func (p *Pool) take(ctx context.Context) (int, error) {
	var timeout <-chan time.Time
	for {
		fd, ask, coming, err := p.next()
		if ask {
			go p.request()
		}
		if fd >= 0 || err != nil {
			return fd, err
		}
		if timeout == nil {
			timeout = time.After(answerTimeout)
		}
		select {
		case <-coming:
			if p.lacksSockets() {
				return -1, ErrNoDescriptors
			}
		case <-ctx.Done():
			return -1, ctx.Err()
		case <-timeout:
			return -1, errNoAnswer
		}
	}
}

// request asks for a batch of sockets. That may block.
func (p *Pool) request() {
	if err := p.ask(); err != nil {
		p.Fail(err)
	}
}

// next returns a free socket, or -1 and a channel that is closed when there may be one.
// If ask is true the caller must call request.
func (p *Pool) next() (fd int, ask bool, coming <-chan struct{}, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.err != nil {
		return -1, false, nil, p.err
	}
	fd = -1
	if last := len(p.free) - 1; last >= 0 {
		fd, p.free = p.free[last], p.free[:last]
		p.idle.Reset(idleTimeout)
	}
	paused := !p.pausedUntil.IsZero() && time.Now().Before(p.pausedUntil)
	if paused && fd < 0 {
		return -1, false, nil, ErrNoDescriptors
	}
	ask = !paused && p.coming == nil && len(p.free) < Batch/2
	if ask {
		p.coming = make(chan struct{})
	}
	return fd, ask, p.coming, nil
}

// Add takes sockets from Open that have come from their namespace. The owner of its user
// namespace, or a process with the same rights, calls it.
func (p *Pool) Add(fds []int) error {
	for _, fd := range fds {
		if err := prepare(fd); err != nil {
			p.Fail(ErrNone)
			sys.CloseFDs(fds)
			return fmt.Errorf("socket of another namespace: %w", err)
		}
	}
	p.add(fds)
	return nil
}

func (p *Pool) add(fds []int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.err != nil {
		sys.CloseFDs(fds)
		return
	}
	limit, before := budget.Published.Limit(), len(p.free)
	for _, fd := range fds {
		if fd < limit {
			p.free = append(p.free, fd)
			continue
		}
		_ = unix.Close(fd) // it is one of the reserve
		p.pausedUntil = time.Now().Add(shortagePause)
	}
	p.none = len(p.free) == before
	if p.idle == nil {
		p.idle = time.AfterFunc(idleTimeout, p.closeFree)
	}
	p.wakeLocked()
}

func (p *Pool) lacksSockets() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.none && p.err == nil
}

// wakeLocked makes take check again.
func (p *Pool) wakeLocked() {
	if p.coming != nil {
		close(p.coming)
		p.coming = nil
	}
}

func (p *Pool) closeFree() {
	p.mu.Lock()
	defer p.mu.Unlock()
	sys.CloseFDs(p.free)
	p.free = nil
}

// Fail closes the sockets. Later calls of Take return err.
func (p *Pool) Fail(err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.err == nil {
		p.err = err
	}
	sys.CloseFDs(p.free)
	p.free = nil
	p.wakeLocked()
}

// prepare allows a socket to bind to any address, and marks its packets.
func prepare(fd int) error {
	protocol, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_PROTOCOL)
	if err != nil || protocol != unix.IPPROTO_TCP {
		return errors.Join(errors.New("a descriptor is not a TCP socket's"), err)
	}
	for _, o := range []struct{ level, name, value int }{
		{unix.SOL_SOCKET, unix.SO_MARK, mark},
		{unix.SOL_IP, unix.IP_TRANSPARENT, 1},
		{unix.SOL_IP, unix.IP_BIND_ADDRESS_NO_PORT, 1}, // connect selects one that is free for its destination
		{unix.SOL_TCP, unix.TCP_NODELAY, 1},
	} {
		if err := unix.SetsockoptInt(fd, o.level, o.name, o.value); err != nil {
			return os.NewSyscallError("setsockopt", err)
		}
	}
	return nil
}
