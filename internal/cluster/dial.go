package cluster

import (
	"context"
	"errors"
	"net"
	"strings"
	"sync/atomic"
	"time"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/tcp/httpconnect"
	"github.com/ovnd/ovnd/internal/tcp/liveness"
	"github.com/ovnd/ovnd/internal/udp/sendq"
)

// viaProxy precedes the address of a manager that [dialSwarmPort] is to reach via a proxy.
const viaProxy = "via a proxy to "

// dialSwarmPort opens the TCP connection for gRPC to a manager.
func dialSwarmPort(ctx context.Context, addr string) (conn net.Conn, err error) {
	if manager, proxied := strings.CutPrefix(addr, viaProxy); proxied {
		conn, err = dialViaProxy(ctx, manager)
	} else {
		conn, err = liveness.Dial(ctx, addr)
	}
	if err != nil {
		return nil, err
	}
	return watchConn(conn), nil
}

// watchConn prepares either end of a gRPC connection between nodes. With little unsent data in the kernel, a heartbeat
// does not wait behind megabytes of a snapshot or of logs.
func watchConn(conn net.Conn) net.Conn {
	liveness.Watch(conn)
	sendq.LimitUnsent(conn)
	return liveness.Adapt(conn)
}

func dialViaProxy(ctx context.Context, manager string) (conn net.Conn, err error) {
	proxy, err := httpconnect.Proxy(manager)
	if proxy != nil {
		conn, err = httpconnect.Via(ctx, proxy, manager)
	} else if err == nil {
		err = errors.New("the environment no longer names a proxy for " + manager)
	}
	if ctx.Err() == nil {
		proxyFailure.Store(&err)
	}
	return conn, err
}

// proxyFailure has the result of the last connection via a proxy, since gRPC reports only one error for all addresses.
var proxyFailure atomic.Pointer[error]

// ProxyError returns why a proxy did not connect to a manager; nil if it did, or was not asked.
func ProxyError() error {
	if err := proxyFailure.Load(); err != nil {
		return *err
	}
	return nil
}

// redials is gRPC's strategy for the pauses between dials.
type redials struct{}

// Backoff returns the pause after a dial that has failed, like so many before it.
func (redials) Backoff(failed int) time.Duration {
	return liveness.Jitter(backoff.Delay(liveness.MinPause, liveness.MaxPause, failed))
}
