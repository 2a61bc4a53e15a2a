package netstack

import (
	"cmp"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync/atomic"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/host/netmon"
	"github.com/ovnd/ovnd/internal/udp/datagram"
	"github.com/ovnd/ovnd/internal/wakeup"
)

// relayFor returns the socket for datagrams from a port of a sandbox to a peer, if that port is published in host mode.
// It returns nil for other flows, for a peer that the port's rules would not let in, and if no socket's address fits the
// route. asked is called before a route is looked up. t may be nil.
func (t *HostPorts) relayFor(sandbox netip.Addr, port uint16, peer netip.AddrPort, asked func()) *udpRelay {
	if t == nil || peer.Addr().IsLoopback() {
		return nil
	}
	fits := func(at netip.Addr) bool {
		switch {
		case at.Is4() != peer.Addr().Is4() || at.IsLoopback():
			return false
		case at.IsUnspecified():
			return true
		}
		asked()
		return netmon.FitsRoute(at, peer.Addr())
	}
	for _, h := range t.served.withTarget(port) {
		if h.sandbox() != sandbox || h.forbidden()(peer) {
			continue
		}
		for _, r := range h.relays {
			if slices.ContainsFunc(r.at, fits) {
				return r
			}
		}
	}
	return nil
}

// publishedSocket is [HostPorts.relayFor] for a flow of UDP. If the result depends on a route, the egress watches the
// routes from then on.
func (f *egressFlow) publishedSocket() *udpRelay {
	return f.e.cfg.HostPorts.relayFor(f.key.sandbox(), f.key.client.Port(), f.target, func() { wakeup.Signal(f.e.usesRoutes) })
}

// followRoutes ends the flows that need another socket after a change of the machine's routes. Their next datagrams
// open new flows.
func (e *Egress) followRoutes() {
	select {
	case <-e.usesRoutes:
	case <-e.ctx.Done():
		return
	}
	hasWrongSocket := func(f *egressFlow) bool {
		return f.key.protocol == encap.ProtocolUDP && f.publishedSocket() != f.published
	}
	err := netmon.Watch(e.ctx, netmon.Now(), func() {
		e.calls.CloseFunc(hasWrongSocket)
		e.flows.CloseFunc(hasWrongSocket)
	})
	if err != nil {
		e.log.Warn("cannot watch the machine's routes: open UDP flows from published ports will keep their source address when a route changes", "error", err)
	}
}

// A call is the outer end of a flow that the server of a port in host mode has begun. SIP, RTP and WireGuard need such
// a flow to leave from the published port, so it borrows the port's socket. It implements [datagram.End].
type call struct {
	relay    *udpRelay
	peer     netip.AddrPort
	route    atomic.Pointer[datagram.Route] // the peer's last one, or nil
	listener datagram.Listener
	closed   bool // guarded by udpRelay.mu
}

func (r *udpRelay) callTo(peer netip.AddrPort) *call {
	r.mu.RLock()
	defer r.mu.RUnlock()
	return r.calls[peer]
}

// endCalls ends the calls to the selected peers.
func (r *udpRelay) endCalls(selected func(peer netip.AddrPort) bool) {
	r.mu.RLock()
	calls := slices.Collect(maps.Values(r.calls))
	r.mu.RUnlock()
	for _, c := range calls {
		if selected(c.peer) {
			c.listener.Fail(net.ErrClosed)
		}
	}
}

// Listen implements [datagram.End].
func (c *call) Listen(l datagram.Listener) {
	r := c.relay
	r.mu.Lock()
	if r.calls == nil {
		r.calls = make(map[netip.AddrPort]*call)
	}
	if c.listener = l; !c.closed {
		r.calls[c.peer] = c
	}
	r.mu.Unlock()
	if !r.socket.Control(func(int) {}) { // the port was closed meanwhile
		l.Fail(net.ErrClosed)
	}
}

// receive passes on the peer's datagrams. Later ones of the server leave from the address that the peer has used.
func (c *call) receive(out *datagram.Batch, from datagram.Route, run datagram.Run) {
	if last := c.route.Load(); last == nil || *last != from {
		c.route.Store(new(from))
	}
	c.listener.Receive(out, run)
}

// SendRuns implements [datagram.End].
func (c *call) SendRuns(list []datagram.Queued) int {
	list[0].To = c.relay.socket.To(*cmp.Or(c.route.Load(), &datagram.Route{Peer: c.peer}))
	return list[0].To.SendRuns(list)
}

// Close implements [datagram.End].
func (c *call) Close() error {
	c.relay.mu.Lock()
	defer c.relay.mu.Unlock()
	if c.closed = true; c.relay.calls[c.peer] == c { // a newer call may have the same peer
		delete(c.relay.calls, c.peer)
	}
	return nil
}
