package endpoint

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/ovnd/ovnd/internal/endpoint/userstack"
	"github.com/ovnd/ovnd/internal/guest"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/netutil/neterr"
)

// maxVIPFlows limits the ports of VIPs for which one PacketConn remembers the backend.
const maxVIPFlows = 1024

// isVIP reports whether addr is the VIP of a service, even of one without tasks.
func (n *Net) isVIP(snap *directory.Snapshot, addr netip.Addr) bool {
	if snap.VIPs.At(addr) != nil {
		return true
	}
	if snap.Endpoints.At(addr) != nil {
		return false
	}
	return slices.ContainsFunc(n.client.Services(snap.ID), func(s guest.Service) bool { return s.VIP == addr })
}

// backends returns the backends of t that accept new connections now, sorted by address.
func (n *Net) backends(t vipPort) ([]*directory.Endpoint, error) {
	if snap := n.client.Store().Load(t.networkID); snap != nil {
		if service := snap.VIPs.At(t.vip.Addr()); service != nil && len(service.Backends) > 0 {
			return service.Backends, nil
		}
	}
	return nil, fmt.Errorf("%w: no task behind %s accepts connections now", ErrUnavailable, t.vip.Addr())
}

// awaitBackends is like backends, but waits while the network is young.
func (n *Net) awaitBackends(ctx context.Context, t vipPort) ([]*directory.Endpoint, error) {
	for {
		snap := n.client.Store().Load(t.networkID)
		young := snap != nil && snap.Young()
		backends, err := n.backends(t)
		if err == nil || !young {
			return backends, err
		}
		if err := n.pause(ctx); err != nil {
			return nil, err
		}
	}
}

func (n *Net) dialVIPStream(ctx context.Context, h *host, vip netip.AddrPort) (net.Conn, error) {
	t := vipPort{h.endpoint.NetworkID(), directory.TCP, vip}
	backends, err := n.awaitBackends(ctx, t)
	if err != nil {
		return nil, err
	}
	order := n.balancer.order(t, backends, maxTries, time.Now())
	c, index, err := dialFirst(ctx, h, "tcp", order, vip.Port())
	if err == nil {
		n.balancer.connected(t, order, index, time.Now())
	}
	return c, err
}

// datagramBackend returns the backend for the next datagram of a flow to t: current as long as it
// is a backend, else the next in turn. Without any backend, a flow stays with current, which may
// be draining.
func (n *Net) datagramBackend(t vipPort, current netip.AddrPort) (netip.AddrPort, error) {
	backends, err := n.backends(t)
	if err != nil {
		if current.IsValid() {
			return current, nil
		}
		return current, err
	}
	_, found := slices.BinarySearchFunc(backends, current.Addr(), func(ep *directory.Endpoint, a netip.Addr) int {
		return ep.Addr.Compare(a)
	})
	if found {
		return current, nil
	}
	return netip.AddrPortFrom(n.balancer.order(t, backends, 1, time.Now())[0], t.vip.Port()), nil
}

func (n *Net) dialVIPDatagrams(ctx context.Context, h *host, vip netip.AddrPort) (net.Conn, error) {
	t := vipPort{h.endpoint.NetworkID(), directory.UDP, vip}
	backends, err := n.awaitBackends(ctx, t)
	if err != nil {
		return nil, err
	}
	backend := netip.AddrPortFrom(n.balancer.order(t, backends, 1, time.Now())[0], vip.Port())
	c, err := h.stack.DialContext(ctx, "udp", backend)
	if err != nil {
		return nil, err
	}
	return &vipConn{UDPConn: c.(*userstack.UDPConn), net: n, target: t, backend: backend}, nil
}

// A vipConn is a UDP socket that is connected to a VIP. It moves to another backend when its own
// is gone, so that a long-lived sender outlives an update of the service.
type vipConn struct {
	*userstack.UDPConn
	net    *Net
	target vipPort

	mu      sync.Mutex
	backend netip.AddrPort
}

// RemoteAddr returns the VIP, because the backend can change.
func (c *vipConn) RemoteAddr() net.Addr { return net.UDPAddrFromAddrPort(c.target.vip) }

// Write implements [net.Conn].
func (c *vipConn) Write(b []byte) (int, error) {
	if err := c.follow(); err != nil {
		return 0, err
	}
	return c.UDPConn.Write(b)
}

func (c *vipConn) follow() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	next, err := c.net.datagramBackend(c.target, c.backend)
	if err != nil || next == c.backend {
		return err
	}
	c.backend = next
	return c.Redirect(next)
}

// A packetConn is an unconnected UDP socket that translates VIPs (NAT): datagrams to a VIP go to one
// backend, and its answers appear to come from the VIP.
type packetConn struct {
	net.PacketConn // is udp, without the methods that would bypass the translation
	udp            *userstack.UDPConn
	net            *Net
	networkID      string
	release        func() // called after each Close

	mu       sync.Mutex
	backends map[netip.AddrPort]netip.AddrPort // by VIP
	vips     map[netip.AddrPort]netip.AddrPort // by backend
}

// WriteTo implements [net.PacketConn].
func (c *packetConn) WriteTo(b []byte, addr net.Addr) (int, error) {
	udpAddr, ok := addr.(*net.UDPAddr)
	if !ok || udpAddr == nil {
		return c.udp.WriteTo(b, addr) // refuses it
	}
	to, err := c.translate(netip.AddrPortFrom(udpAddr.AddrPort().Addr().Unmap(), uint16(udpAddr.Port)))
	if err != nil {
		return 0, &net.OpError{Op: "write", Net: "udp", Source: c.LocalAddr(), Addr: addr, Err: err}
	}
	return c.udp.WriteToUDPAddrPort(b, to)
}

// translate returns the endpoint that gets a datagram to an address.
func (c *packetConn) translate(to netip.AddrPort) (netip.AddrPort, error) {
	snap := c.net.client.Store().Load(c.networkID)
	if snap == nil {
		return to, nil // the socket is closed, or soon will be
	}
	if _, err := (scope{snap}).networkOf(to.Addr()); err != nil {
		return to, fmt.Errorf("%w: %w", neterr.Errno(syscall.ENETUNREACH), err)
	}
	isVIP := c.net.isVIP(snap, to.Addr())
	c.mu.Lock()
	defer c.mu.Unlock()
	if !isVIP {
		delete(c.vips, to) // the caller now expects answers from the backend itself
		return to, nil
	}
	backend, err := c.net.datagramBackend(vipPort{c.networkID, directory.UDP, to}, c.backends[to])
	if err != nil {
		return to, fmt.Errorf("%w: %w", neterr.Errno(syscall.ECONNREFUSED), err)
	}
	if c.backends[to] != backend || c.vips[backend] != to {
		makeRoom(c.backends, maxVIPFlows)
		makeRoom(c.vips, maxVIPFlows)
		c.backends[to] = backend
		c.vips[backend] = to
	}
	return backend, nil
}

// ReadFrom implements [net.PacketConn].
func (c *packetConn) ReadFrom(b []byte) (int, net.Addr, error) {
	n, from, err := c.udp.ReadFromUDPAddrPort(b)
	if err != nil {
		return 0, nil, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if vip, ok := c.vips[from]; ok {
		from = vip
	}
	return n, net.UDPAddrFromAddrPort(from), nil
}

// Close implements [net.PacketConn].
func (c *packetConn) Close() error {
	defer c.release()
	return c.udp.Close()
}

// makeRoom deletes arbitrary entries until m has fewer than limit.
func makeRoom[K comparable, V any](m map[K]V, limit int) {
	for key := range m {
		if len(m) < limit {
			return
		}
		delete(m, key)
	}
}
