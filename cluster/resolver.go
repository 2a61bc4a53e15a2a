package cluster

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/url"
	"os"
	"slices"
	"strconv"
	"sync/atomic"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/ca"
	"golang.org/x/sys/unix"
	"google.golang.org/grpc/resolver"

	"github.com/ovnd/ovnd/internal/netutil"
	"github.com/ovnd/ovnd/internal/util/budget"
	"github.com/ovnd/ovnd/nat/connect"
)

// A managerResolver adds further addresses to that of a manager: the node's entry, and for each
// address for which the environment names a proxy, a port of this process that leads there via the
// proxy. gRPC tries the next one if an address fails, or has not completed TLS within 250 ms.
//
// SwarmKit connects to managers with a dialer of its own, which knows one address and no proxies.
// But gRPC first asks the resolver of the target for addresses, and this one replaces the default.
type managerResolver struct{ resolver.Builder }

// Build implements [resolver.Builder].
func (r managerResolver) Build(target resolver.Target, cc resolver.ClientConn, opts resolver.BuildOptions) (resolver.Resolver, error) {
	c := active.Load()
	if c == nil || !c.dialsManager(target.Endpoint(), opts) {
		return r.Builder.Build(target, cc, opts)
	}
	own, ok := opts.DialCreds.(*ca.MutableTLSCreds)
	asManager := ok && own.Role() == ca.ManagerRole
	addrs := c.addrsOf(target.Endpoint(), asManager || c.IsManager())
	var tunnels tunnels
	if !asManager { // managers have to reach each other
		tunnels = openTunnels(addrs)
	}
	for _, t := range tunnels {
		addrs = append(addrs, t.listener.Addr().String())
	}
	var state resolver.State
	for _, addr := range addrs {
		state.Addresses = append(state.Addresses, resolver.Address{Addr: addr})
	}
	if err := cc.UpdateState(state); err != nil {
		tunnels.Close()
		return nil, err
	}
	return tunnels, nil
}

// dialsManager tells this node's connections to managers from those to its own socket, and from those
// of other users of gRPC in the process.
func (l *localNode) dialsManager(addr string, opts resolver.BuildOptions) bool {
	if opts.DialCreds == nil || opts.DialCreds.Info().SecurityProtocol != "tls" || portOf(addr) == "" {
		return false
	}
	if _, own := opts.DialCreds.(*ca.MutableTLSCreds); own || opts.Authority == ca.ManagerRole || opts.Authority == ca.CARole {
		return true
	}
	// The download of the swarm's root certificate names no server.
	peers, _ := l.state.peers() // the start reports the error
	return addr == l.Entry() || slices.ContainsFunc(peers, func(p swarmapi.Peer) bool { return p.Addr == addr })
}

// tunnels are those of one gRPC connection.
type tunnels []*tunnel

// openTunnels returns a tunnel for each address that has a proxy. [ProxyError] reports failures.
func openTunnels(addrs []string) (list tunnels) {
	for _, addr := range addrs {
		proxy, err := connect.Proxy(addr)
		var t *tunnel
		if proxy != nil {
			t, err = newTunnel(addr, proxy)
		}
		if err != nil {
			proxyFailure.Store(&err)
		} else if t != nil {
			list = append(list, t)
		}
	}
	return list
}

// ResolveNow implements [resolver.Resolver]. The dialer looks names up for each connection.
func (tunnels) ResolveNow(resolver.ResolveNowOptions) {}

// Close implements [resolver.Resolver].
func (list tunnels) Close() {
	for _, t := range list {
		t.Close()
	}
}

// maxTunnelled limits the open connections of one tunnel. gRPC needs one or two.
const maxTunnelled = 8

// proxyFailure has the result of the last connection via a proxy, since gRPC cannot report it.
var proxyFailure atomic.Pointer[error]

// ProxyError returns why a proxy did not connect to a manager; nil if it did, or was not asked.
func ProxyError() error {
	if err := proxyFailure.Load(); err != nil {
		return *err
	}
	return nil
}

// A tunnel leads from a loopback port to a manager by a proxy. Only this process can use it.
type tunnel struct {
	manager  string
	proxy    *url.URL
	listener *net.TCPListener
	ctx      context.Context
	cancel   context.CancelFunc
	open     chan struct{} // has a value for each open connection
}

func newTunnel(manager string, proxy *url.URL) (*tunnel, error) {
	l, err := net.ListenTCP("tcp4", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		return nil, fmt.Errorf("connect by a proxy: %w", err)
	}
	t := &tunnel{manager: manager, proxy: proxy, listener: l, open: make(chan struct{}, maxTunnelled)}
	t.ctx, t.cancel = context.WithCancel(context.Background())
	go t.accept()
	return t, nil
}

// Close closes the tunnel and its connections.
func (t *tunnel) Close() {
	t.cancel()
	_ = t.listener.Close()
}

func (t *tunnel) accept() {
	for {
		c, err := netutil.Accept(t.ctx, budget.Swarm, t.listener.AcceptTCP, nil)
		if err != nil {
			return
		}
		select {
		case t.open <- struct{}{}:
			go func() {
				t.carry(c)
				<-t.open
			}()
		default:
			_ = c.Close()
		}
	}
}

// carry connects c to the manager until either end closes.
func (t *tunnel) carry(c *net.TCPConn) {
	defer c.Close()
	if !isOwn(c) {
		return
	}
	far, err := connect.Via(t.ctx, t.proxy, t.manager)
	if t.ctx.Err() == nil {
		proxyFailure.Store(&err)
	}
	if err != nil {
		return
	}
	defer far.Close()
	defer context.AfterFunc(t.ctx, func() {
		_ = c.Close()
		_ = far.Close()
	})()
	go func() {
		_, _ = io.Copy(far, c)
		_ = far.Close()
	}()
	_, _ = io.Copy(c, far)
}

// isOwn reports whether the other end of a loopback connection belongs to this process.
func isOwn(c *net.TCPConn) bool {
	files, err := os.ReadDir("/proc/self/fd")
	if err != nil {
		return false
	}
	for _, f := range files {
		fd, err := strconv.Atoi(f.Name())
		if err != nil {
			continue
		}
		local, err := unix.Getsockname(fd)
		if err != nil || !isAt(local, c.RemoteAddr()) {
			continue
		}
		if peer, err := unix.Getpeername(fd); err == nil && isAt(peer, c.LocalAddr()) {
			return true
		}
	}
	return false
}

func isAt(s unix.Sockaddr, a net.Addr) bool {
	four, ok := s.(*unix.SockaddrInet4)
	tcp, _ := a.(*net.TCPAddr)
	return ok && tcp != nil && four.Port == tcp.Port && tcp.IP.Equal(net.IP(four.Addr[:]))
}
