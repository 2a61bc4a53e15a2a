package netstack

import (
	"fmt"
	"net"
	"net/netip"
	"sync"

	"gvisor.dev/gvisor/pkg/tcpip/adapters/gonet"

	"github.com/ovnd/ovnd/internal/stacklink"
	"github.com/ovnd/ovnd/internal/syncs"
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
	if syncs.Closed(b.done) {
		return nil, net.ErrClosed
	}
	at := netip.AddrPortFrom(b.cfg.Addr.Addr(), port)
	ln, err := gonet.ListenTCP(b.stack, stacklink.ToFull(at), stacklink.ProtocolOf(at.Addr()))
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

// Accept implements [net.Listener]. Its error is [net.ErrClosed] after Close.
func (l *stackListener) Accept() (net.Conn, error) {
	c, err := l.TCPListener.Accept()
	if err != nil && syncs.Closed(l.closed) {
		return nil, net.ErrClosed
	}
	return c, err
}
