package sessions

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/netip"
	"syscall"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/proc/budget"
	"github.com/ovnd/ovnd/internal/tcp/clientaddr"
	"github.com/ovnd/ovnd/internal/tcp/eyeballs"
	"github.com/ovnd/ovnd/internal/tcp/listeners"
	"github.com/ovnd/ovnd/internal/tcp/serving"
	"github.com/ovnd/ovnd/internal/tcp/splice"
)

// maxExposedPorts limits the ports of one exposed program.
const maxExposedPorts = 64

// A localAddr is where an exposed program listens.
type localAddr struct {
	addr      netip.AddrPort
	localhost bool               // it may listen on that port of ::1 instead
	clients   *clientaddr.Source // where its clients appear to come from; nil: from localhost
}

// ExposedProgram checks a request and returns its program.
func ExposedProgram(req types.ExposeRequest) (*Program, error) {
	switch {
	case len(req.Networks) > 1:
		return nil, invalid("a program is exposed on one network: give --network once")
	case len(req.More) >= maxExposedPorts:
		return nil, invalid("a program can expose at most %d ports", maxExposedPorts)
	}
	p := newProgram(req.Replace)
	p.targets = make(map[networkPort]localAddr)
	first := types.ExposedPort{Port: req.Port, Protocol: req.Protocol, Target: req.Target, Localhost: req.Localhost}
	for _, e := range append([]types.ExposedPort{first}, req.More...) {
		port := networkPort{cmp.Or(e.Protocol, "tcp"), e.Port}
		switch _, twice := p.targets[port]; {
		case port.protocol != "tcp" && port.protocol != "udp":
			return nil, invalid("invalid protocol %q: tcp and udp can be exposed", e.Protocol)
		case e.Port == 0 || e.Target.Port() == 0 || !e.Target.IsValid():
			return nil, invalid("want a port on the network, and an address and port of this machine")
		case twice:
			return nil, invalid("port %s is given twice", port)
		}
		p.targets[port] = localAddr{addr: e.Target, localhost: e.Localhost}
	}
	return p, nil
}

// SidecarProgram returns the application beside a guest, which may have no port. Its clients appear to come from an
// address other than localhost, so that the application can tell them from local clients.
func SidecarProgram(ports []types.ExposedPort) *Program {
	p := newProgram(false)
	p.targets = make(map[networkPort]localAddr)
	for _, e := range ports {
		p.targets[networkPort{e.Protocol, e.Port}] = localAddr{e.Target, e.Localhost, clientaddr.Find()}
	}
	return p
}

// localhostProgram returns whichever program listens on localhost at a service's ports.
func localhostProgram(service string, ports []networkPort) (*Program, error) {
	if len(ports) == 0 {
		return nil, invalid("service %s declares no port, and ovnd does not open all ports of this machine to it: "+
			"name the port with \"ovnd expose --replace %[1]s:PORT LOCAL_PORT\"", service)
	}
	p := newProgram(true)
	p.targets = make(map[networkPort]localAddr)
	for _, port := range ports {
		p.targets[port] = localAddr{addr: netip.AddrPortFrom(listeners.Localhost[0], port.number), localhost: true}
	}
	return p, nil
}

func (t localAddr) String() string {
	if t.localhost {
		return fmt.Sprint("localhost:", t.addr.Port())
	}
	return t.addr.String()
}

func (t localAddr) ipv6() netip.AddrPort {
	return netip.AddrPortFrom(netip.IPv6Loopback(), t.addr.Port())
}

// bound returns the address on which the program listens now, without connecting to it.
func (t localAddr) bound(protocol string) netip.AddrPort {
	if t.localhost && !isBound(protocol, t.addr) && isBound(protocol, t.ipv6()) {
		return t.ipv6()
	}
	return t.addr
}

func (t localAddr) dial(ctx context.Context, protocol string) (net.Conn, error) {
	addrs := []netip.AddrPort{t.addr}
	if protocol == "udp" { // a UDP dial would succeed for a closed port too
		addrs[0] = t.bound(protocol)
	} else if t.localhost {
		addrs = append(addrs, t.ipv6())
	}
	conn, err := dialAny(ctx, t.dialAddr, protocol, addrs)
	if err != nil {
		return nil, fmt.Errorf("%w: does the program listen on %s?", err, t)
	}
	return conn, nil
}

// A DialFunc connects to an address. protocol is "tcp" or "udp".
type DialFunc func(ctx context.Context, protocol string, to netip.AddrPort) (net.Conn, error)

func dialMachine(ctx context.Context, protocol string, to netip.AddrPort) (net.Conn, error) {
	return localAddr{}.dialAddr(ctx, protocol, to)
}

func (t localAddr) dialAddr(ctx context.Context, protocol string, to netip.AddrPort) (net.Conn, error) {
	dialer := budget.Proxy.Dialer()
	admit := dialer.Control
	dialer.Control = func(network, address string, raw syscall.RawConn) error {
		splice.LimitSegments(network, raw)
		return admit(network, address, raw)
	}
	conn, err := t.clients.Dialer(dialer, to.Addr()).DialContext(ctx, protocol, to.String())
	if socket, ok := conn.(*net.UDPConn); ok {
		serving.AllowLargeDatagrams(socket)
	}
	return conn, err
}

// dialAny connects to the first of addrs that accepts.
func dialAny(ctx context.Context, dial DialFunc, protocol string, addrs []netip.AddrPort) (net.Conn, error) {
	return eyeballs.FirstOf(ctx, addrs, func(ctx context.Context, to netip.AddrPort) (net.Conn, error) { return dial(ctx, protocol, to) })
}
