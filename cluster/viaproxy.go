package cluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/url"
	"os"
	"strconv"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/nat/connect"
)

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
		c, err := t.listener.AcceptTCP()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil {
			time.Sleep(100 * time.Millisecond) // too many open files
			continue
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
