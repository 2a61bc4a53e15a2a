package udp

import (
	"errors"
	"fmt"
	"net/netip"
	"sync"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/udp/gso"
	"github.com/ovnd/ovnd/internal/udp/sendq"
)

// Config describes an underlay. Local is required.
type Config struct {
	// Local is the address and port to listen on. The wildcard [::] serves both address
	// families, or IPv4 alone on a machine without IPv6. Port 0 lets the kernel choose.
	Local       netip.AddrPort
	Receivers   int // sockets at Local; the kernel spreads flows over them
	SourcePorts int // sockets to send from
	RecvBuffer  int // bytes per socket; net.core.rmem_max caps it
	SendBuffer  int // bytes per socket; net.core.wmem_max caps it
	// SparesBelow gives a lone receiver spare sockets if its buffer has fewer bytes; see [Underlay.Spread].
	SparesBelow int
}

// has4 reports whether the sockets carry IPv4.
func (c Config) has4() bool { return c.Local.Addr().Is4() || c.Local.Addr().IsUnspecified() }

// has6 reports whether the sockets carry IPv6.
func (c Config) has6() bool { return c.Local.Addr().Is6() }

// An Underlay holds the sockets of one VTEP.
type Underlay struct {
	cfg       Config
	receivers []*Receiver
	ports     []int                                 // descriptors to send from
	senders   []*sendq.Socket                       // of ports, and then of the first receiver
	lost      func(datagrams, bytes int, err error) // may be nil
	guard     int                                   // keeps other programs out of the receivers' port, see newGuard

	mu     sync.Mutex // guards the following fields, and replacing a descriptor of ports
	probe  int        // a socket that is connected to ask for path MTUs
	closed bool
}

// Listen opens the sockets. Errors name the address and the remedy.
func Listen(cfg Config) (_ *Underlay, err error) {
	u := &Underlay{cfg: cfg, guard: -1, probe: -1}
	defer func() {
		if err != nil {
			u.Close()
		}
	}()
	if err := u.openReceivers(); err != nil {
		return u, err
	}
	cfg = u.cfg
	if err := u.openSpares(); err != nil {
		return u, listenError(cfg.Local, err)
	}
	if u.guard, err = newGuard(cfg, u.receivers); err != nil {
		return u, fmt.Errorf("underlay %s: reserve the port: %w", cfg.Local, err)
	}
	for range max(cfg.SourcePorts, 1) {
		fd, err := sendOnly(cfg)
		if err != nil {
			return u, fmt.Errorf("underlay %s: source port: %w", cfg.Local, err)
		}
		u.ports = append(u.ports, fd)
	}
	u.sendFrom(u.ports...)
	u.sendFrom(u.receivers[0].fd)
	u.probe, err = sendOnly(cfg)
	if err != nil {
		return u, fmt.Errorf("underlay %s: probe socket: %w", cfg.Local, err)
	}
	return u, nil
}

// None returns an underlay without sockets, for a switch that has no other VTEPs. It has no
// receivers, and every send fails.
func None() *Underlay {
	u := &Underlay{guard: -1, probe: -1}
	u.sendFrom(-1, -1)
	return u
}

// openReceivers opens the receiving sockets, and sets u.cfg.Local to their address and port.
func (u *Underlay) openReceivers() error {
	// The first socket is bound without SO_REUSEPORT, so that it fails if another program
	// uses the port.
	share := shareNothing
	for range max(u.cfg.Receivers, 1) {
		fd, err := bound(u.cfg.Local, u.cfg, share)
		if errors.Is(err, unix.EAFNOSUPPORT) && u.cfg.Local.Addr().IsUnspecified() {
			u.cfg.Local = netip.AddrPortFrom(netip.IPv4Unspecified(), u.cfg.Local.Port())
			fd, err = bound(u.cfg.Local, u.cfg, share)
		}
		if err != nil {
			return listenError(u.cfg.Local, err)
		}
		u.receivers = append(u.receivers, newReceiver(fd))
		u.cfg.Local = netip.AddrPortFrom(u.cfg.Local.Addr(), uint16(portOf(fd)))
		if err := receiveOptions(fd, u.cfg); err != nil {
			return fmt.Errorf("underlay %s: %w", u.cfg.Local, err)
		}
		share = shareGroup
	}
	return nil
}

func listenError(local netip.AddrPort, err error) error {
	switch {
	case errors.Is(err, unix.EADDRINUSE):
		return fmt.Errorf("underlay: UDP port %d at %s is in use: stop the program (ss -lunp) or kernel VXLAN device that uses it, or give a new swarm another port with \"ovnd up --data-path-port PORT\": %w", local.Port(), local.Addr(), err)
	case errors.Is(err, unix.EADDRNOTAVAIL):
		return fmt.Errorf("underlay: %s is not an address of this machine: choose one of its addresses as data path address: %w", local.Addr(), err)
	case errors.Is(err, unix.EACCES):
		return fmt.Errorf("underlay: UDP port %d is privileged: choose a data path port from 1024 up: %w", local.Port(), err)
	}
	return fmt.Errorf("underlay %s: %w", local, err)
}

// A sharing says which other sockets may have the same address and port.
type sharing int

const (
	shareNothing sharing = 0
	shareGroup   sharing = unix.SO_REUSEPORT // the kernel spreads flows over the sockets of the group
	shareAddress sharing = unix.SO_REUSEADDR // no group: the newest socket gets the packets
)

// bound returns a blocking socket bound to local.
func bound(local netip.AddrPort, cfg Config, share sharing) (fd int, err error) {
	family := unix.AF_INET6
	if local.Addr().Is4() {
		family = unix.AF_INET
	}
	fd, err = unix.Socket(family, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, unix.IPPROTO_UDP)
	if err != nil {
		return -1, fmt.Errorf("open socket: %w", err)
	}
	defer func(opened int) {
		if err != nil {
			_ = unix.Close(opened)
		}
	}(fd)
	if err := bufferSizes(fd, cfg); err != nil {
		return -1, err
	}
	if family == unix.AF_INET6 {
		only := 1
		if local.Addr().IsUnspecified() {
			only = 0
		}
		if err := unix.SetsockoptInt(fd, unix.SOL_IPV6, unix.IPV6_V6ONLY, only); err != nil {
			return -1, fmt.Errorf("IPV6_V6ONLY: %w", err)
		}
	}
	if share != shareNothing {
		if err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, int(share), 1); err != nil {
			return -1, fmt.Errorf("share the port: %w", err)
		}
	}
	return fd, unix.Bind(fd, sockaddr(local))
}

func sockaddr(a netip.AddrPort) unix.Sockaddr {
	if a.Addr().Is4() {
		return &unix.SockaddrInet4{Port: int(a.Port()), Addr: a.Addr().As4()}
	}
	return &unix.SockaddrInet6{Port: int(a.Port()), Addr: a.Addr().As16()}
}

// newGuard prevents other programs of this user from joining the receivers' port.
// SO_REUSEPORT allows that, and the receivers need the option: without it the kernel
// gives all packets to one of them. bind(2) compares a new socket with the newest one
// at the port, and refuses it if that one does not share. So the guard is bound last,
// and stops sharing after that. It receives nothing, because it is connected to itself.
//
// The guard of a wildcard is bound to 127.0.0.1, the only address that never changes. Without
// that address there is no guard, and fd is -1.
func newGuard(cfg Config, receivers []*Receiver) (fd int, err error) {
	if cfg.Local.Addr().IsUnspecified() {
		cfg.Local = netip.AddrPortFrom(netip.AddrFrom4([4]byte{127, 0, 0, 1}), cfg.Local.Port())
		if !hasRoute(cfg.Local) {
			return -1, nil
		}
	}
	shareAddr := func(fd, on int) {
		if err == nil {
			err = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, on)
		}
	}
	for _, r := range receivers {
		shareAddr(r.fd, 1)
	}
	if err != nil {
		return -1, err
	}
	fd, err = bound(cfg.Local, Config{}, shareAddress)
	if err != nil {
		return -1, err
	}
	err = unix.Connect(fd, sockaddr(cfg.Local))
	shareAddr(fd, 0)
	for _, r := range receivers {
		shareAddr(r.fd, 0)
	}
	if err != nil {
		_ = unix.Close(fd)
		return -1, err
	}
	return fd, nil
}

// bufferSizes sets the buffer sizes of cfg. If net.core.rmem_max or wmem_max is lower
// the kernel reduces them without an error. Smaller buffers reduce throughput, but
// packets still pass.
func bufferSizes(fd int, cfg Config) error {
	if cfg.RecvBuffer > 0 {
		if err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUF, cfg.RecvBuffer); err != nil {
			return fmt.Errorf("SO_RCVBUF: %w", err)
		}
	}
	if cfg.SendBuffer > 0 {
		if err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUF, cfg.SendBuffer); err != nil {
			return fmt.Errorf("SO_SNDBUF: %w", err)
		}
	}
	return nil
}

func receiveOptions(fd int, cfg Config) error {
	if err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEPORT, 1); err != nil {
		return fmt.Errorf("SO_REUSEPORT: %w", err)
	}
	if err := setByFamily(fd, cfg, option{unix.IP_RECVTOS, 1}, option{unix.IPV6_RECVTCLASS, 1}); err != nil {
		return fmt.Errorf("receive the ECN field: %w", err)
	}
	if err := mtuDiscovery(fd, cfg); err != nil {
		return fmt.Errorf("path MTU discovery: %w", err)
	}
	if cfg.has6() {
		// Tunnels over IPv6 may omit the checksum (RFC 6935, RFC 6936).
		if err := unix.SetsockoptInt(fd, unix.IPPROTO_UDP, unix.UDP_NO_CHECK6_RX, 1); err != nil {
			return fmt.Errorf("UDP_NO_CHECK6_RX: %w", err)
		}
	}
	if err := gso.EnableGRO(fd); err != nil {
		return fmt.Errorf("UDP_GRO: %w", err)
	}
	return nil
}

// sendOnly returns a socket with a source port of the kernel's choice that receives
// nothing.
//
// Over IPv4 it is connected to itself, so `ss -lu` does not list it. Packets go out
// without DF, and what exceeds the link's MTU fails with EMSGSIZE
// (PMTUDISC_INTERFACE); routers may fragment.
//
// IPv6 routers do not fragment. The kernel has to learn the path MTU from their
// answers, which it takes for unconnected sockets only; a filter drops whatever
// else comes. What exceeds the path MTU fails with EMSGSIZE (PMTUDISC_DO).
func sendOnly(cfg Config) (fd int, err error) {
	fd, err = bound(netip.AddrPortFrom(cfg.Local.Addr(), 0), Config{SendBuffer: cfg.SendBuffer}, shareNothing)
	if err != nil {
		return -1, err
	}
	if local := cfg.Local.Addr(); local.Is4() && !local.IsUnspecified() {
		var self unix.Sockaddr
		if self, err = unix.Getsockname(fd); err == nil {
			err = unix.Connect(fd, self)
		}
	} else {
		dropAll := unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K, K: 0}
		err = unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &unix.SockFprog{Len: 1, Filter: &dropAll})
	}
	if err == nil {
		err = mtuDiscovery(fd, cfg)
	}
	if err != nil {
		_ = unix.Close(fd)
		return -1, err
	}
	return fd, nil
}

// mtuDiscovery sets how a socket treats datagrams that are too large; see [sendOnly].
func mtuDiscovery(fd int, cfg Config) error {
	return setByFamily(fd, cfg, option{unix.IP_MTU_DISCOVER, unix.IP_PMTUDISC_INTERFACE}, option{unix.IPV6_MTU_DISCOVER, unix.IPV6_PMTUDISC_DO})
}

// An option is a socket option of the IP layer, with its value.
type option struct{ name, value int }

// setByFamily sets an option for each address family that the socket carries.
func setByFamily(fd int, cfg Config, v4, v6 option) (err error) {
	if cfg.has4() {
		err = unix.SetsockoptInt(fd, unix.SOL_IP, v4.name, v4.value)
	}
	if cfg.has6() && err == nil {
		err = unix.SetsockoptInt(fd, unix.SOL_IPV6, v6.name, v6.value)
	}
	return err
}

// ReleasePort releases a local port that the underlay sends from, so that another
// program can bind it. The socket gets another port. It returns false if the underlay
// does not use the port.
func (u *Underlay) ReleasePort(port uint16) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.closed {
		return false
	}
	for _, fd := range append([]int{u.probe}, u.ports...) {
		if portOf(fd) != int(port) {
			continue
		}
		next, err := sendOnly(u.cfg)
		if err != nil {
			return false
		}
		// Senders keep using the same descriptor.
		err = unix.Dup3(next, fd, unix.O_CLOEXEC)
		_ = unix.Close(next)
		return err == nil
	}
	return false
}

// portOf returns the local port of a socket, 0 if it has none.
func portOf(fd int) int {
	switch sa, _ := unix.Getsockname(fd); sa := sa.(type) {
	case *unix.SockaddrInet4:
		return sa.Port
	case *unix.SockaddrInet6:
		return sa.Port
	}
	return 0
}

// Local returns the address and port at which the underlay receives.
func (u *Underlay) Local() netip.AddrPort { return u.cfg.Local }

// Receivers returns the receiving sockets, each for one worker. Spare ones follow, and share the memory of the first.
func (u *Underlay) Receivers() []*Receiver { return u.receivers }

// Dropped returns how often the kernel dropped packets because a receive buffer was
// full. A run of datagrams that arrived as one super-packet, as over veth, counts
// once.
func (u *Underlay) Dropped() uint64 {
	var n uint64
	for _, r := range u.receivers {
		n += r.Dropped()
	}
	return n
}

// MTU returns the MTU in bytes of the path to an address, if this machine knows it, or
// else that of the first link.
func (u *Underlay) MTU(to *Addr) (int, error) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.closed {
		return 0, ErrClosed
	}
	level, name := unix.SOL_IP, unix.IP_MTU
	if u.cfg.has6() {
		level, name = unix.SOL_IPV6, unix.IPV6_MTU
	}
	if u.cfg.Local.Addr().IsUnspecified() {
		disconnect(u.probe)
	}
	if err := unix.Connect(u.probe, sockaddr(to.ap)); err != nil {
		return 0, fmt.Errorf("MTU of the path to %s: %w", to.ap.Addr(), err)
	}
	mtu, err := unix.GetsockoptInt(u.probe, level, name)
	if err != nil {
		return 0, fmt.Errorf("MTU of the path to %s: %w", to.ap.Addr(), err)
	}
	return mtu, nil
}

// disconnect makes a socket that is bound to a wildcard forget the source address of its last
// connection.
func disconnect(fd int) {
	none := unix.RawSockaddr{Family: unix.AF_UNSPEC}
	_, _, _ = unix.Syscall(unix.SYS_CONNECT, uintptr(fd), uintptr(unsafe.Pointer(&none)), unsafe.Sizeof(none))
}

// hasRoute reports whether the machine has a route to an IPv4 address. It sends nothing.
func hasRoute(to netip.AddrPort) bool {
	fd, err := bound(netip.AddrPortFrom(netip.IPv4Unspecified(), 0), Config{}, shareNothing)
	if err != nil {
		return false
	}
	defer func() { _ = unix.Close(fd) }()
	return unix.Connect(fd, sockaddr(to)) == nil
}

// Shutdown makes every further receive return [ErrClosed], wakes the goroutines that wait
// to receive, and shuts down the sockets of the source ports. Call Close when all sends
// and receives have returned.
func (u *Underlay) Shutdown() {
	for _, r := range u.receivers {
		r.shutdown()
	}
	for _, fd := range u.ports {
		_ = unix.Shutdown(fd, unix.SHUT_RDWR)
	}
}

// Close closes the sockets.
func (u *Underlay) Close() {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.closed {
		return
	}
	u.closed = true
	for _, s := range u.senders {
		s.Close()
	}
	for _, r := range u.receivers {
		_ = unix.Close(r.fd)
	}
	for _, fd := range append([]int{u.probe, u.guard}, u.ports...) {
		if fd >= 0 {
			_ = unix.Close(fd)
		}
	}
}
