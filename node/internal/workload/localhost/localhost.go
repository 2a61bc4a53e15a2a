// Package localhost serves the published ports of `ovnd test` at 127.0.0.1 and ::1 of its command's network
// namespace. They use no port of the machine, so any number of runs can publish the same ones.
package localhost

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/tcp/serving"
	"github.com/ovnd/ovnd/internal/udp/datagram"
	"github.com/ovnd/ovnd/netstack/proxy"
)

// socketTimeout is how long a namespace may take to provide the sockets of a port.
const socketTimeout = 30 * time.Second

// A Namespace is the network namespace of the command.
type Namespace interface {
	// Socket returns a new socket for the IP version of an address. network is "tcp" or "udp".
	Socket(ctx context.Context, network string, family netip.Addr) (fd int, err error)
	// RawSocket returns a packet socket for AF_PACKET, or one that sends IP packets of a family.
	RawSocket(ctx context.Context, family int) (fd int, err error)
	// Dial connects to a server of p. The context port ends when the port is closed.
	Dial(ctx, port context.Context, p model.PublishedPort) (net.Conn, error)
	// Closed is called after a port was closed.
	Closed()
}

// Ports are the published ports of a swarm. All methods are safe for concurrent use.
type Ports struct {
	log *slog.Logger

	// services is only used by SetServices and Leave, whose calls come one at a time.
	services map[directory.Port]*servicePort

	mu        sync.Mutex
	namespace Namespace // nil: the command does not run, and no port listens
	open      map[*Port]bool
	gate      *gate // nil: the kernel answers each SYN at once
}

// A servicePort is a port of a service, whose servers change.
type servicePort struct {
	*Port
	servers atomic.Pointer[[]model.NetworkAddr]
}

// A Port is one published port.
type Port struct {
	all       *Ports
	port      directory.Port
	addrs     []netip.Addr // failing to listen on the first is an error
	servers   func() []model.NetworkAddr
	stop      func()      // closes sockets and connections; nil: it does not listen. all.mu guards it.
	listeners []*listener // of a TCP port that listens. all.mu guards them.
}

// New returns an empty set of ports.
func New(log *slog.Logger) *Ports {
	return &Ports{log: log, services: make(map[directory.Port]*servicePort), open: make(map[*Port]bool)}
}

// OrAnyNumber returns number or, if that is 0, a random port above those that Linux gives to clients.
func OrAnyNumber(number uint16) uint16 {
	const first, count = 61000, 4000
	return cmp.Or(number, first+rand.N[uint16](count))
}

// Enter makes all ports listen in a namespace, until Leave.
func (ps *Ports) Enter(ns Namespace) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	ps.namespace = ns
	for p := range ps.open {
		if err := p.listenLocked(); err != nil {
			ps.log.Error("published port not open", "error", err)
		}
	}
}

// Leave closes the sockets of all ports.
func (ps *Ports) Leave() {
	ps.mu.Lock()
	ps.closeGateLocked()
	ps.namespace = nil
	for p := range ps.open {
		p.stopLocked()
	}
	ps.mu.Unlock()
	ps.SetServices(nil)
}

// SetServices replaces the ports of services. Of several entries for one port the first counts. A port that
// cannot be opened is logged, and tried again by the next call.
func (ps *Ports) SetServices(list []model.PublishedPort) {
	wanted := make(map[directory.Port][]model.NetworkAddr)
	for _, p := range list {
		if _, seen := wanted[p.Port]; !seen {
			wanted[p.Port] = p.Servers
		}
	}
	for port, p := range ps.services {
		if _, stays := wanted[port]; !stays {
			p.Close()
			delete(ps.services, port)
		}
	}
	for port, servers := range wanted {
		if err := ps.setService(port, servers); err != nil {
			ps.log.Error("published port not open", "error", err)
		}
	}
}

func (ps *Ports) setService(port directory.Port, servers []model.NetworkAddr) (err error) {
	if p := ps.services[port]; p != nil {
		p.servers.Store(&servers)
		return nil
	}
	p := new(servicePort)
	p.servers.Store(&servers)
	p.Port, err = ps.Open(port, netip.Addr{}, func() []model.NetworkAddr { return *p.servers.Load() })
	if err == nil {
		ps.services[port] = p
	}
	return err
}

// Open publishes a port, or a free one if Published is 0. It listens on hostIP if that is a loopback
// address, and otherwise on 127.0.0.1 and ::1. servers is called for each connection.
func (ps *Ports) Open(port directory.Port, hostIP netip.Addr, servers func() []model.NetworkAddr) (*Port, error) {
	p := &Port{all: ps, port: port, servers: servers, addrs: []netip.Addr{hostIP}}
	if !hostIP.IsLoopback() {
		p.addrs = []netip.Addr{netip.AddrFrom4([4]byte{127, 0, 0, 1}), netip.IPv6Loopback()}
	}
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if ps.namespace == nil {
		p.port.Published = OrAnyNumber(port.Published)
	} else if err := p.listenLocked(); err != nil {
		return nil, err
	}
	ps.open[p] = true
	return p, nil
}

// Number returns the port at localhost.
func (p *Port) Number() uint16 { return p.port.Published }

// Close closes the port and its connections.
func (p *Port) Close() {
	p.all.mu.Lock()
	p.stopLocked()
	delete(p.all.open, p)
	ns := p.all.namespace
	p.all.mu.Unlock()
	if ns != nil {
		ns.Closed()
	}
}

// stopLocked does not wait for connections: one that dials may wait for the caller.
func (p *Port) stopLocked() {
	if p.stop != nil {
		p.stop()
		p.stop, p.listeners = nil, nil
	}
}

func (p *Port) listenLocked() error {
	ns := p.all.namespace
	var sockets []io.Closer
	for i, addr := range p.addrs {
		socket, err := p.bind(ns, addr)
		if err == nil {
			sockets = append(sockets, socket)
		} else if i == 0 {
			return fmt.Errorf("cannot publish port %d/%s at localhost of the test's command: %w", p.port.Published, p.port.Protocol, err)
		}
	}
	ctx, cancel := context.WithCancel(context.Background())
	p.stop = func() {
		cancel()
		for _, socket := range sockets {
			_ = socket.Close() // nothing is buffered
		}
	}
	forward := &proxy.Forward{Anybody: true, Log: p.all.log.With("port", p.port.Published), Dial: func(dial context.Context) (net.Conn, error) {
		return ns.Dial(dial, ctx, model.PublishedPort{Port: p.port, Servers: p.servers()})
	}}
	for _, socket := range sockets {
		if tcp, ok := socket.(*net.TCPListener); ok {
			l := newListener(ctx, tcp, forward.Dial)
			p.listeners, socket = append(p.listeners, l), l
		}
		go serve(ctx, forward, socket)
	}
	if err := p.filterLocked(); err != nil {
		p.stopLocked()
		return err
	}
	return nil
}

func serve(ctx context.Context, forward *proxy.Forward, socket io.Closer) {
	var err error
	if udp, ok := socket.(*net.UDPConn); ok {
		serving.AllowLargeDatagrams(udp)
		err = forward.ServeUDP(ctx, udp)
	} else {
		err = forward.Serve(ctx, socket.(net.Listener))
	}
	if err != nil {
		forward.Log.Error("a published port has failed", "error", err)
	}
}

// bind returns a listener or a UDP socket. If the port has no number yet, it gets the socket's.
func (p *Port) bind(ns Namespace, addr netip.Addr) (io.Closer, error) {
	ctx, cancel := context.WithTimeout(context.Background(), socketTimeout)
	defer cancel()
	fd, err := ns.Socket(ctx, p.port.Protocol.String(), addr)
	if err != nil {
		return nil, err
	}
	file := os.NewFile(uintptr(fd), "published port")
	defer file.Close()
	_, at := datagram.Sockaddr(netip.AddrPortFrom(addr, p.port.Published))
	if p.port.Protocol == directory.UDP {
		return p.bindUDP(file, fd, at)
	}
	if err := cmp.Or(unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1), unix.Bind(fd, at)); err != nil {
		return nil, err
	}
	if err := unix.Listen(fd, unix.SOMAXCONN); err != nil {
		return nil, err
	}
	ln, err := net.FileListener(file)
	if err == nil && p.port.Published == 0 {
		p.port.Published = serving.AddrPort(ln.Addr()).Port()
	}
	return ln, err
}

func (p *Port) bindUDP(file *os.File, fd int, at unix.Sockaddr) (io.Closer, error) {
	if err := unix.Bind(fd, at); err != nil {
		return nil, err
	}
	socket, err := net.FilePacketConn(file)
	if err == nil && p.port.Published == 0 {
		p.port.Published = serving.AddrPort(socket.LocalAddr()).Port()
	}
	return socket, err
}
