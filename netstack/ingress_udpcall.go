package netstack

import (
	"cmp"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync/atomic"

	"github.com/ovnd/ovnd/internal/netutil/datagram"
)

// call returns the end for a new flow from a port of a sandbox to a peer, if that port is published in host mode. It
// returns nil for other flows, and for a peer that the port's rules would not let in. t may be nil.
func (t *HostPorts) call(sandbox netip.Addr, port uint16, peer netip.AddrPort) datagram.End {
	if t == nil || peer.Addr().IsLoopback() {
		return nil
	}
	for _, h := range t.served.withTarget(port) {
		if h.sandbox() != sandbox || h.forbidden()(peer) {
			continue
		}
		for _, r := range h.relays {
			if r.reaches(peer.Addr()) {
				return &call{relay: r, peer: peer}
			}
		}
	}
	return nil
}

// reaches reports whether the socket can send to an address that is not on loopback.
func (r *udpRelay) reaches(to netip.Addr) bool {
	for _, at := range r.at {
		if at.Is4() == to.Is4() && !at.IsLoopback() {
			return true
		}
	}
	return false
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
