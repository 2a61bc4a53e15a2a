package netstack

import (
	"context"
	"net"
	"net/netip"

	"github.com/ovnd/ovnd/internal/flow/firewall"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/tcp/clientaddr"
	"github.com/ovnd/ovnd/internal/tcp/splice"
	"github.com/ovnd/ovnd/internal/wakeup"
)

// With ovnd.balance=local a published port reaches the tasks of its own node through their gateway, as a port in
// host mode does. So they see the client's address. A server that listens on its address of an overlay refuses
// that, and is dialed from the balancer's address, as under round robin.
//
// With ovnd.client-address=keep the balancer names the client in the packets from its own address, and the backend's
// node shows the client by NAT (dataplane/clients.go). That works for any backend. The gateway is still tried first,
// because it needs no packets.

// A TaskDialer connects a client to a port of one task. It returns the result of [Egress.DialFrom].
type TaskDialer func(ctx context.Context, protocol directory.Protocol, port uint16, client netip.AddrPort) (net.Conn, error)

// An outsider is the client of a published port. The zero value is an unknown one.
type outsider struct {
	addr   netip.AddrPort
	to     netip.Addr                         // of UDP: the address of the machine to which it sends, if known
	dialer func(endpointID string) TaskDialer // nil: no backend is dialed through its gateway
	local  bool                               // the service has ovnd.balance=local
	header headerFunc                         // of TCP; may be nil
}

// A headerFunc returns the PROXY header that a backend gets before the bytes of one client, or nil.
type headerFunc = func(clientaddr.Backend) []byte

// headerFor returns the PROXY header for a backend, or nil. mark is the client that the SYN has to name, or zero.
func (o outsider) headerFor(bk *backend) (header []byte, mark netip.Addr) {
	if o.header == nil {
		return nil, mark
	}
	to := directory.BackendOf(bk.announced.Load())
	if header = o.header(to); header != nil && to.SpecVersion != 0 { // without it the label alone decides
		mark = firewall.HeaderFollows
	}
	return header, mark
}

// dialerOf returns nil if a backend has to be dialed from the balancer's address.
func (o outsider) dialerOf(bk *backend) TaskDialer {
	if o.dialer == nil || !o.local && !bk.seesClients() {
		return nil
	}
	return o.dialer(bk.id)
}

// shownTo returns the client to name to a backend, or the zero value.
func (o outsider) shownTo(bk *backend) netip.AddrPort {
	if !bk.seesClients() {
		return netip.AddrPort{}
	}
	return netip.AddrPortFrom(o.addr.Addr().Unmap(), o.addr.Port())
}

// hasOtherWay reports whether a backend that has refused t may accept the client in another way. A server that refuses
// the gateway may listen only on its overlay address, and one that refuses an IPv6 client only on IPv4.
func (t *try) hasOtherWay() bool {
	return t.own != nil || t.shown.Addr().Is6() && !t.shown.Addr().IsLoopback()
}

// takeOtherWay prepares a refused try for its next start.
func (t *try) takeOtherWay() {
	t.unregister()
	t.abort()
	if t.own == nil { // the IPv6 address was refused, not the gateway
		t.shown = netip.AddrPortFrom(clientaddr.StandIn(t.shown.Addr()), t.shown.Port())
	}
	t.own, t.side, t.err, t.ownRefused = nil, nil, nil, true
}

func (s *backendSet) prefersLocal() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mode == directory.BalanceLocal
}

// An ownDial is a handshake from the client's own address.
type ownDial struct {
	cancel context.CancelFunc
	done   chan struct{} // closed when conn and err are set
	conn   net.Conn
	err    error
}

func (o outsider) start(dial TaskDialer, port uint16, notify func()) *ownDial {
	ctx, cancel := context.WithCancel(context.Background())
	d := &ownDial{cancel: cancel, done: make(chan struct{})}
	go func() {
		defer cancel()
		d.conn, d.err = dial(ctx, directory.TCP, port, o.addr)
		close(d.done)
		notify()
	}()
	return d
}

func (d *ownDial) result() (ended bool, err error) {
	if !wakeup.Closed(d.done) {
		return false, nil
	}
	return true, d.err
}

func (d *ownDial) abort() {
	d.cancel()
	if <-d.done; d.err == nil {
		splice.Reset(d.conn)
	}
}

// adopt adds a TCP connection of a [TaskDialer] to the balancer's table.
func (b *Balancer) adopt(c net.Conn, bk *backend) (net.Conn, error) {
	if local, ok := c.(*localConn); ok {
		return b.localConn(local, bk)
	}
	return b.track(c.(*stackConn), bk)
}
