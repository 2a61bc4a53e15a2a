package endpoint

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/host/neterr"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/policy/balance"
	"github.com/ovnd/ovnd/internal/tcp/eyeballs"
	"github.com/ovnd/ovnd/internal/udp/datagram"
	"github.com/ovnd/ovnd/netstack/stacklink"
	"github.com/ovnd/ovnd/netstack/userstack"
)

const (
	// guestHeadStart is how long a sidecar has before the next one is dialed. The sidecar's manager may be paused, and
	// would later pass each waiting SYN to an application.
	guestHeadStart = 1500 * time.Millisecond
	// suspectRefusals is the number of refusals after which a dial asks whether a rule denies it, and stops if so.
	suspectRefusals = 8
	// maxVIPFlows limits the ports of VIPs for which one PacketConn remembers the backend.
	maxVIPFlows = 1024
)

// DialContext implements [Host]. The backends of a VIP get connections in turn. If a backend refuses or does not
// answer, the next backend is tried. A TCP connection's RemoteAddr is the backend's.
func (h *host) DialContext(ctx context.Context, network string, to netip.AddrPort) (net.Conn, error) {
	s, t := h.stacks, vipPort{h.port.NetworkID(), directory.TCP, to, h.Addr()}
	if snap := s.link.Store().Load(t.networkID); snap == nil || !s.isVIP(snap, to.Addr()) {
		return h.stack.DialContext(ctx, network, to)
	}
	if network == "udp" {
		t.protocol = directory.UDP
	}
	backends, err := h.awaitBackends(ctx, t)
	if err != nil {
		return nil, err
	}
	if t.protocol == directory.UDP {
		return h.dialVIPDatagrams(ctx, t, backends)
	}
	return h.dialBackends(ctx, t, backends)
}

// dialBackends connects to the first backend that accepts a TCP connection.
func (h *host) dialBackends(ctx context.Context, t vipPort, backends []*directory.Endpoint) (net.Conn, error) {
	selection, headStart := h.stacks.balancer.selectFor(t, backends), eyeballs.HeadStart
	if backends[0].IsGuest() {
		headStart = guestHeadStart
	}
	type try struct {
		net.Conn
		backend netip.Addr
	}
	var refusals atomic.Int64
	ctx, giveUp := context.WithCancelCause(ctx)
	defer giveUp(nil)
	won, err := eyeballs.FirstOfMany(ctx, headStart, backends, func(ctx context.Context, _ *directory.Endpoint) (try, error) {
		start := time.Now()
		to := selection.next(start)
		c, err := h.stack.DialContext(ctx, "tcp", to)
		if neterr.Is(err, syscall.ECONNREFUSED) {
			if selection.refused(to.Addr(), start) || refusals.Add(1) == suspectRefusals && Denial(ctx, h, "tcp", t.vip) != nil {
				giveUp(err)
			}
		}
		return try{c, to.Addr()}, err
	})
	if err == nil {
		selection.connected(won.backend, time.Now())
	} else if refusal := context.Cause(ctx); neterr.Is(refusal, syscall.ECONNREFUSED) {
		err = refusal // the other tries were cancelled
	}
	return won.Conn, err
}

// isVIP reports whether addr is the VIP of a service, even if the service has no tasks.
func (s *Stacks) isVIP(snap *directory.Snapshot, addr netip.Addr) bool {
	if snap.VIPs.At(addr) != nil {
		return true
	}
	return snap.Endpoints.At(addr) == nil && s.link.IsVIP(snap.ID, addr)
}

// backends returns the backends of t that may get a new connection now, sorted by address.
func (s *Stacks) backends(t vipPort) (list []*directory.Endpoint, err error) {
	if snap := s.link.Store().Load(t.networkID); snap != nil {
		switch service := snap.VIPs.At(t.vip.Addr()); {
		case service == nil:
		case t.protocol == directory.TCP:
			list = service.Candidates()
		default:
			list = service.Backends
		}
	}
	if len(list) > 0 {
		return list, nil
	}
	return nil, fmt.Errorf("%w: no task behind %s accepts connections now", neterr.ErrUnavailable, t.vip.Addr())
}

// awaitBackends is like backends, but waits while the network is young.
func (h *host) awaitBackends(ctx context.Context, t vipPort) ([]*directory.Endpoint, error) {
	for {
		snap := h.stacks.link.Store().Load(t.networkID)
		young := snap != nil && snap.Young() && h.usable()
		backends, err := h.stacks.backends(t)
		if err == nil || !young {
			return backends, err
		}
		if !backoff.Sleep(ctx, lookupInterval) {
			return nil, ctx.Err()
		}
	}
}

// A vipFlow is the datagrams between a socket and a port of a VIP.
type vipFlow struct {
	backend netip.AddrPort  // invalid before the first datagram
	last    stacklink.Reply // of backend
}

// hear records a datagram or a refusal of a peer.
func (f *vipFlow) hear(peer netip.AddrPort, reply stacklink.Reply) {
	if peer == f.backend {
		f.last = reply
	}
}

// route returns a flow to t with the backend for its next datagram.
func (s *Stacks) route(t vipPort, f vipFlow) (vipFlow, error) {
	if f.backend.IsValid() && !s.releases(t, f.backend.Addr(), f.last) {
		return f, nil
	}
	backends, err := s.backends(t)
	if err != nil {
		return f, err
	}
	return vipFlow{backend: s.balancer.selectFor(t, backends).next(time.Now())}, nil
}

// releases reports whether a flow to t has to leave its backend for another one. An answered flow stays while its backend drains.
func (s *Stacks) releases(t vipPort, backend netip.Addr, last stacklink.Reply) bool {
	snap := s.link.Store().Load(t.networkID)
	if snap == nil {
		return false
	}
	service := snap.VIPs.At(t.vip.Addr())
	switch {
	case service == nil || !balance.TakesUDP(service.Backends):
		return false
	case hasBackend(service.Backends, backend):
		return last == stacklink.Refusal && len(service.Backends) > 1
	}
	return last != stacklink.Answer || !hasBackend(service.Draining, backend)
}

// hasBackend reports whether one of the sorted backends has an address.
func hasBackend(backends []*directory.Endpoint, addr netip.Addr) bool {
	_, found := slices.BinarySearchFunc(backends, addr, func(ep *directory.Endpoint, a netip.Addr) int { return ep.Addr.Compare(a) })
	return found
}

func (h *host) dialVIPDatagrams(ctx context.Context, t vipPort, backends []*directory.Endpoint) (net.Conn, error) {
	backend := h.stacks.balancer.selectFor(t, backends).next(time.Now())
	c, err := h.stack.DialContext(ctx, "udp", backend)
	if err != nil {
		return nil, err
	}
	conn := &vipConn{UDPConn: c.(*userstack.UDPConn), stacks: h.stacks, target: t, flow: vipFlow{backend: backend}}
	conn.WhenRefused(func(peer netip.AddrPort) { conn.hear(peer, stacklink.Refusal) })
	return conn, nil
}

// A vipConn is a UDP socket that is connected to a VIP. It moves to another backend when [Stacks.releases] says so, so
// that a long-lived sender outlives an update of the service.
type vipConn struct {
	*userstack.UDPConn
	stacks *Stacks
	target vipPort

	mu   sync.Mutex
	flow vipFlow
}

func (c *vipConn) hear(peer netip.AddrPort, reply stacklink.Reply) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.flow.hear(peer, reply)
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

// Read implements [net.Conn].
func (c *vipConn) Read(b []byte) (int, error) {
	n, from, err := c.ReadFromUDPAddrPort(b)
	if err == nil {
		c.hear(from, stacklink.Answer)
	}
	return n, err
}

// End is like [userstack.UDPConn.End], but makes the relay dial again when the flow has to move to another backend.
func (c *vipConn) End() datagram.End {
	flow := c.Flow()
	if flow == nil {
		return nil
	}
	backend := flow.RemoteAddr().(*net.UDPAddr).AddrPort().Addr()
	flow.Moves = func(last stacklink.Reply) bool { return c.stacks.releases(c.target, backend, last) }
	return flow
}

func (c *vipConn) follow() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	next, err := c.stacks.route(c.target, c.flow)
	if err != nil || next == c.flow {
		return err
	}
	c.flow = next
	return c.Redirect(next.backend)
}

// A packetConn is an unconnected UDP socket that translates VIPs (NAT): datagrams to a VIP go to one
// backend, and its answers appear to come from the VIP.
type packetConn struct {
	addr           netip.Addr // of its host
	net.PacketConn            // is udp, without the methods that would bypass the translation
	udp            *userstack.UDPConn
	stacks         *Stacks
	networkID      string
	release        func() // called after each Close

	mu    sync.Mutex
	flows map[netip.AddrPort]vipFlow        // by VIP
	vips  map[netip.AddrPort]netip.AddrPort // by backend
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
	snap := c.stacks.link.Store().Load(c.networkID)
	if snap == nil {
		return to, nil // the socket is closed, or soon will be
	}
	if _, err := (scope{snap}).networkOf(to.Addr()); err != nil {
		return to, fmt.Errorf("%w: %w", neterr.Errno(syscall.ENETUNREACH), err)
	}
	isVIP := c.stacks.isVIP(snap, to.Addr())
	c.mu.Lock()
	defer c.mu.Unlock()
	if !isVIP {
		delete(c.vips, to) // the caller now expects answers from the backend itself
		return to, nil
	}
	f, err := c.stacks.route(vipPort{c.networkID, directory.UDP, to, c.addr}, c.flows[to])
	if err != nil {
		return to, fmt.Errorf("%w: %w", neterr.Errno(syscall.ECONNREFUSED), err)
	}
	if c.flows[to] != f || c.vips[f.backend] != to {
		makeRoom(c.flows, maxVIPFlows)
		makeRoom(c.vips, maxVIPFlows)
		c.flows[to], c.vips[f.backend] = f, to
	}
	return f.backend, nil
}

// hear records a datagram or a refusal of a peer. It returns the address by which the caller knows that peer.
func (c *packetConn) hear(peer netip.AddrPort, reply stacklink.Reply) netip.AddrPort {
	c.mu.Lock()
	defer c.mu.Unlock()
	vip, ok := c.vips[peer]
	if !ok {
		return peer
	}
	if f, ok := c.flows[vip]; ok {
		f.hear(peer, reply)
		c.flows[vip] = f
	}
	return vip
}

// ReadFrom implements [net.PacketConn].
func (c *packetConn) ReadFrom(b []byte) (int, net.Addr, error) {
	n, from, err := c.udp.ReadFromUDPAddrPort(b)
	if err != nil {
		return 0, nil, err
	}
	return n, net.UDPAddrFromAddrPort(c.hear(from, stacklink.Answer)), nil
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
