package netstack

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/adapters/gonet"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"
	"gvisor.dev/gvisor/pkg/waiter"

	"github.com/ovnd/ovnd/internal/wakeup"
	"github.com/ovnd/ovnd/netstack/stacklink"
)

// Listen accepts connections from the network to a port of the balancer's own address,
// including those from other nodes' balancers. VIPs are not affected. network is "tcp".
// When the balancer ends, it closes the listener and resets its connections.
func (b *Balancer) Listen(network string, port uint16) (net.Listener, error) {
	if network != "tcp" {
		return nil, net.UnknownNetworkError(network)
	}
	b.updating.Lock()
	defer b.updating.Unlock()
	if wakeup.Closed(b.done) {
		return nil, net.ErrClosed
	}
	at := netip.AddrPortFrom(b.cfg.Addr.Addr(), port)
	ln, err := b.listenTCP(at)
	if err != nil {
		return nil, fmt.Errorf("listen on %s on network %s: %w", at, b.cfg.Name, err)
	}
	l := &stackListener{TCPListener: ln, closed: make(chan struct{})}
	b.work.Go(func() {
		select {
		case <-b.done:
			_ = l.Close()
		case <-l.closed:
		}
	})
	return l, nil
}

// listenBacklog limits the connections that wait for Accept.
const listenBacklog = 4096

// listenTCP is [gonet.ListenTCP] with keepalives, which end the connections of a node that has vanished.
func (b *Balancer) listenTCP(at netip.AddrPort) (*gonet.TCPListener, error) {
	queue := new(waiter.Queue)
	ep, err := b.stack.NewEndpoint(tcp.ProtocolNumber, stacklink.ProtocolOf(at.Addr()), queue)
	if err != nil {
		return nil, errors.New(err.String())
	}
	if err = ep.Bind(stacklink.ToFull(at)); err == nil {
		err = ep.Listen(listenBacklog)
	}
	if err != nil {
		ep.Close()
		return nil, errors.New(err.String())
	}
	return gonet.NewTCPListener(b.stack, queue, keepAliveListener{ep, b.link, b.cfg.keepAlive}), nil
}

// A keepAliveListener turns on keepalives for accepted connections. In gVisor they do not inherit them.
type keepAliveListener struct {
	tcpip.Endpoint
	link *stacklink.Link
	idle time.Duration
}

// Accept implements [tcpip.Endpoint].
func (l keepAliveListener) Accept(peer *tcpip.FullAddress) (tcpip.Endpoint, *waiter.Queue, tcpip.Error) {
	ep, queue, err := l.Endpoint.Accept(peer)
	if err != nil {
		return nil, nil, err
	}
	stacklink.SetKeepAlive(ep, l.idle)
	return stacklink.Budgeted(l.link, ep, queue), queue, nil
}

// A stackListener closes only once, whether its user or the balancer closes it.
type stackListener struct {
	*gonet.TCPListener
	once   sync.Once
	closed chan struct{}
}

// Close implements [net.Listener].
func (l *stackListener) Close() (err error) {
	l.once.Do(func() {
		close(l.closed)
		l.Shutdown() // makes Accept return
		err = l.TCPListener.Close()
	})
	return err
}

// Accept implements [net.Listener]. It skips connections that were reset already. Its error is
// [net.ErrClosed] after Close.
func (l *stackListener) Accept() (net.Conn, error) {
	for {
		c, err := l.TCPListener.Accept()
		if err != nil && wakeup.Closed(l.closed) {
			return nil, net.ErrClosed
		}
		if err != nil {
			return nil, err
		}
		if remote := c.RemoteAddr(); remote != nil {
			return &acceptedConn{c.(*gonet.TCPConn), remote}, nil
		}
		_ = c.Close() // nothing was written
	}
}

// An acceptedConn keeps the peer's address. gVisor's is nil after a reset.
type acceptedConn struct {
	*gonet.TCPConn
	remote net.Addr
}

// RemoteAddr implements [net.Conn].
func (c *acceptedConn) RemoteAddr() net.Addr { return c.remote }
