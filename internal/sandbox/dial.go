package sandbox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/proc/budget"
	"github.com/ovnd/ovnd/internal/proc/proctree"
	"github.com/ovnd/ovnd/internal/sandbox/internal/netdev"
	"github.com/ovnd/ovnd/internal/sandbox/internal/protocol"
	"github.com/ovnd/ovnd/internal/sandbox/internal/sys"
	"github.com/ovnd/ovnd/internal/sandbox/sockets"
	"github.com/ovnd/ovnd/internal/tcp/listeners"
)

// Errors of [Session.Dial] before it has sent a packet.
var (
	ErrNoSocket = errors.New("open a socket in the sandbox")
	// ErrOldShim comes with ErrNoSocket. Earlier shims provide only TCP over IPv4, or no sockets at all.
	ErrOldShim = errors.New(`"ovnd run" is older than the node: use the same version for both`)
)

// Listeners returns the sockets on which the processes of the sandbox listen.
func (s *Session) Listeners() ([]listeners.Socket, error) {
	all, err := listeners.InNamespace(s.shimPID)
	isResolver := func(s listeners.Socket) bool {
		return s.Addr == netdev.ResolverAddr || s.Addr == netdev.ResolverSocket(netdev.ResolverAddr.Addr())
	}
	return slices.DeleteFunc(all, isResolver), err
}

// diagTimeout limits the wait for the shim's netlink socket, which only saves time.
const diagTimeout = 250 * time.Millisecond

// TCPTable returns the table of the sandbox's TCP sockets. The caller closes it.
func (s *Session) TCPTable(ctx context.Context) *proctree.TCPTable {
	diag := -1
	if s.anySocket {
		ctx, cancel := context.WithTimeout(ctx, diagTimeout)
		defer cancel()
		// After an error the table reads /proc. So it does with the shim of 0.12, which sends a socket of another protocol.
		diag, _ = s.requestSocket(ctx, protocol.NodeMessage{Kind: protocol.NodeSocket, Family: unix.AF_NETLINK, Type: unix.SOCK_DGRAM})
	}
	return proctree.NewTCPTable(proctree.Dir(s.shimPID), diag)
}

// Dial connects to an address as a process of the sandbox would, also to its loopback addresses. network is
// "tcp" or "udp".
func (s *Session) Dial(ctx context.Context, network string, to netip.AddrPort) (net.Conn, error) {
	fd, err := s.NewSocket(ctx, network, to.Addr())
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrNoSocket, err)
	}
	f := os.NewFile(uintptr(fd), "socket of a sandbox")
	defer func() { _ = f.Close() }()
	if err := budget.Proxy.AdmitFD(fd); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrNoSocket, err)
	}
	if err := connect(ctx, f, to); err != nil {
		return nil, fmt.Errorf("connect to %s in the sandbox: %w", to, err)
	}
	return net.FileConn(f)
}

// NewSocket returns a non-blocking socket of the sandbox's network namespace, for the IP version of to. The caller
// closes it.
func (s *Session) NewSocket(ctx context.Context, network string, to netip.Addr) (fd int, err error) {
	m := protocol.NodeMessage{Kind: protocol.NodeSocket, Family: unix.AF_INET6, Type: unix.SOCK_DGRAM}
	if to.Is4() {
		m.Family = unix.AF_INET
	}
	if network == "tcp" {
		m.Type = unix.SOCK_STREAM
	}
	if s.anySocket {
		return s.requestSocket(ctx, m)
	}
	err = sockets.ErrNone
	if network == "tcp" && to.Is4() {
		fd, err = s.sockets.TakePlain(ctx)
	}
	if errors.Is(err, sockets.ErrNone) {
		return -1, ErrOldShim
	}
	return fd, err
}

// RawSocket returns one of the raw sockets that the shim of a test's command keeps: a packet socket for AF_PACKET, and
// one that sends complete IP packets for AF_INET or AF_INET6. Each call returns the same socket, which is non-blocking.
// The caller closes its descriptor.
func (s *Session) RawSocket(ctx context.Context, family int) (fd int, err error) {
	return s.requestSocket(ctx, protocol.NodeMessage{Kind: protocol.NodeSocket, Family: family, Type: unix.SOCK_RAW})
}

func (s *Session) requestSocket(ctx context.Context, m protocol.NodeMessage) (fd int, err error) {
	answer, theirs, err := protocol.ControlPair()
	if err != nil {
		return -1, err
	}
	defer func() { _ = answer.Close() }()
	defer context.AfterFunc(ctx, func() { _ = answer.Close() })()
	err = s.send(m, int(theirs.Fd()))
	_ = theirs.Close()
	if err != nil {
		return -1, err
	}
	_, fds, err := answer.Receive()
	if len(fds) != 1 {
		sys.CloseFDs(fds)
		return -1, fmt.Errorf("its init has sent none: %w", cmp.Or(ctx.Err(), err, protocol.ErrMessageSize))
	}
	return fds[0], nil
}

// connect connects a non-blocking socket, and waits for the handshake.
func connect(ctx context.Context, socket *os.File, to netip.AddrPort) error {
	var addr unix.Sockaddr = &unix.SockaddrInet6{Addr: to.Addr().As16(), Port: int(to.Port())}
	if to.Addr().Is4() {
		addr = &unix.SockaddrInet4{Addr: to.Addr().As4(), Port: int(to.Port())}
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return err
	}
	defer context.AfterFunc(ctx, func() { _ = socket.SetWriteDeadline(time.Unix(0, 0)) })()
	var result error
	err = raw.Write(func(fd uintptr) (done bool) {
		result = unix.Connect(int(fd), addr) // a repeated call returns the result of the first
		return !errors.Is(result, unix.EINPROGRESS) && !errors.Is(result, unix.EALREADY)
	})
	return cmp.Or(err, result)
}
