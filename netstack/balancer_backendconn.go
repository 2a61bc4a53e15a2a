package netstack

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"syscall"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip"

	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/tcp/clientaddr"
)

// A backendConn is an open TCP connection to a backend.
type backendConn struct {
	backend     *backend
	client, vip netip.AddrPort       // zero for a connection from outside the network
	owner       interface{ reset() } // the connection; reset removes it from the table
	gone        time.Time            // when the endpoint was removed; guarded by connTable.mu
	front       tcpip.Endpoint       // that leads to the client; nil unless the client is an endpoint of the network
	clientSeen  time.Time            // when the client's endpoint last existed; guarded by connTable.mu
}

func (c *backendConn) sender() netip.Addr { return c.client.Addr() }
func (c *backendConn) reset()             { c.owner.reset() }
func (c *backendConn) opened()            { c.backend.opened() }
func (c *backendConn) closed()            { c.backend.closed() }

// resetVIP resets the connections to vip.
func (b *Balancer) resetVIP(vip netip.Addr) {
	b.conns.reset(func(c *backendConn) bool { return c.vip.Addr() == vip })
}

// usedVIPs returns the VIPs that are the local address of an open connection.
func (b *Balancer) usedVIPs() map[netip.Addr]bool {
	used := make(map[netip.Addr]bool)
	b.conns.reset(func(c *backendConn) bool {
		used[c.vip.Addr()] = true
		return false
	})
	return used
}

// DialService connects, from the balancer's own address, to the next backend of a service that publishes port, at
// the backend's target port. It skips backends that cannot be reached. The balancer resets the connection some
// seconds after its endpoint was removed, a UDP flow at once. header may be nil. It returns the PROXY header with
// which a TCP connection to a backend begins, or nil.
func (b *Balancer) DialService(ctx context.Context, serviceID string, port directory.Port, header func(clientaddr.Backend) []byte) (net.Conn, error) {
	return b.dialPublished(ctx, serviceID, port, outsider{header: header})
}

// dialPublished is DialService for a known client.
func (b *Balancer) dialPublished(ctx context.Context, serviceID string, port directory.Port, client outsider) (net.Conn, error) {
	s := b.backends.byID(serviceID)
	if s == nil {
		return nil, errNoBackend
	}
	if port.Protocol == directory.TCP && b.conns.full() {
		b.counters.overCap.Add(1)
		return nil, fmt.Errorf("network %s has reached its limit of %d connections", b.cfg.Name, b.cfg.maxConnections)
	}
	a := s.selectPublished(port, client.addr.Addr())
	client.local = s.prefersLocal()
	switch port.Protocol {
	case directory.TCP:
		return b.dialStream(ctx, a, client)
	case directory.UDP:
		return b.dialDatagrams(ctx, a, client)
	default:
		return nil, fmt.Errorf("protocol %s is not supported", port.Protocol)
	}
}

// DialContext connects from the balancer's own address to an endpoint of the network:
// network is "tcp" or "udp". The balancer resets the connection when the endpoint has
// been removed.
func (b *Balancer) DialContext(ctx context.Context, network string, to netip.AddrPort) (net.Conn, error) {
	ep := b.snap.Load().Endpoints.At(to.Addr())
	if ep == nil {
		return nil, fmt.Errorf("network %s has no endpoint %s: %w", b.cfg.Name, to.Addr(), syscall.EHOSTUNREACH)
	}
	bk := newBackend(ep)
	switch network {
	case "tcp":
		local, ok, err := b.local.dial(ctx, b.own(), to, b.cfg.dialTimeout)
		if err != nil {
			return nil, fmt.Errorf("dial %s on network %s: %w", to, b.cfg.Name, err)
		}
		if ok {
			return b.localConn(local, bk)
		}
		s := &side{}
		if s.ep, err = b.dialer.dialTCP(ctx, &s.queue, b.own(), to); err != nil {
			return nil, fmt.Errorf("dial %s on network %s: %w", to, b.cfg.Name, err)
		}
		return b.streamConn(s, bk)
	case "udp":
		c, err := b.loop.udp.Dial(b.own(), to)
		if err != nil {
			return nil, fmt.Errorf("dial %s on network %s: %w", to, b.cfg.Name, err)
		}
		return b.trackFlow(c, bk), nil
	}
	return nil, net.UnknownNetworkError(network)
}

func (b *Balancer) dialStream(ctx context.Context, a *selection, client outsider) (net.Conn, error) {
	r := b.newRace(a)
	r.outsider = client
	won, err := r.run(ctx)
	if err != nil {
		if ctx.Err() == nil {
			b.counters.noBackend.Add(1)
		}
		return nil, err
	}
	c, err := b.connOf(won)
	if err != nil {
		return nil, err
	}
	return clientaddr.WriteHeader(c, won.header)
}

// connOf adds the connection of a successful try to the balancer's table, and returns it.
func (b *Balancer) connOf(won *try) (net.Conn, error) {
	if won.own != nil {
		return b.adopt(won.own.conn, won.backend)
	}
	if won.local != nil {
		return b.localConn(won.local, won.backend)
	}
	return b.streamConn(won.side, won.backend)
}

// localConn is streamConn for a connection through the kernel.
func (b *Balancer) localConn(c *localConn, bk *backend) (net.Conn, error) {
	entry := &backendConn{backend: bk, owner: c}
	if !b.conns.add(entry) {
		c.reset()
		return nil, net.ErrClosed
	}
	c.whenClosed(func() { b.conns.remove(entry) })
	b.counters.connections.Add(1)
	return c, nil
}

// streamConn adds a connection to bk to the balancer's table, and returns it.
func (b *Balancer) streamConn(s *side, bk *backend) (net.Conn, error) {
	return b.track(newStreamConn(b.loop, s.ep, &s.queue, nil), bk)
}

// track keeps c in the balancer's table until it is closed, and counts it.
func (b *Balancer) track(c *stackConn, bk *backend) (net.Conn, error) {
	entry := &backendConn{backend: bk, owner: c}
	c.closed = func() { b.conns.remove(entry) }
	if !b.conns.add(entry) {
		c.reset()
		return nil, net.ErrClosed
	}
	b.counters.connections.Add(1)
	return c, nil
}
