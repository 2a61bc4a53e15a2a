package guest

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/tcp/eyeballs"
	"github.com/ovnd/ovnd/internal/tcp/httpconnect"
	"github.com/ovnd/ovnd/internal/tcp/liveness"
	"github.com/ovnd/ovnd/internal/udp/sendq"
)

const (
	// lookupTimeout outlasts two dead name servers, for each of which resolvers wait 5 s.
	lookupTimeout = 15 * time.Second
	// tlsTimeout limits a TLS handshake. It is the manager's own limit: giving up earlier would waste the work of a busy one.
	tlsTimeout = 10 * time.Second
)

// lookupIP is replaced by tests.
var lookupIP = net.DefaultResolver.LookupNetIP

// A managerConn is a connection after its TLS handshake.
type managerConn struct {
	*tls.Conn
	manager   string
	direct    bool // not via a proxy
	handshake time.Duration
	distance  time.Duration // the round trip, without the manager's load if the kernel knows it
}

// dial connects to a manager that proves the invitation's key.
func (c *Client) dial(ctx context.Context, addr string) (*managerConn, error) {
	config, err := c.identity.tlsConfig(nil)
	if err != nil {
		return nil, err
	}
	return c.dialWith(ctx, addr, config)
}

func (c *Client) dialWith(ctx context.Context, addr string, config *tls.Config) (*managerConn, error) {
	if c.cfg.Dial != nil {
		raw, err := c.cfg.Dial(ctx, addr)
		if err != nil {
			return nil, err
		}
		conn, err := handshake(ctx, raw, addr, config)
		if err != nil {
			_ = raw.Close() // it has failed already
		}
		return conn, err
	}
	direct := func(ctx context.Context) (net.Conn, error) { return dialDirect(ctx, addr) }
	conn, err := httpconnect.Handshake(ctx, addr, direct, func(ctx context.Context, raw net.Conn) (*managerConn, error) {
		return handshake(ctx, raw, addr, config)
	})
	if err != nil {
		return nil, fmt.Errorf("%s: %w", addr, err)
	}
	return conn, nil
}

// A directConn does not lead through a proxy.
type directConn struct{ net.Conn }

// NetConn returns the socket, as [tls.Conn.NetConn] does.
func (c directConn) NetConn() net.Conn { return c.Conn }

// dialDirect connects by TCP. The lookup of a name does not count against the time of the handshake.
func dialDirect(ctx context.Context, addr string) (net.Conn, error) {
	host, port, err := net.SplitHostPort(addr)
	if err != nil {
		return nil, err
	}
	ips, err := lookup(ctx, host)
	if err != nil {
		return nil, err
	}
	dialer := liveness.Dialer()
	dialer.KeepAlive = -1 // the link has its own keep-alives
	return eyeballs.FirstOf(ctx, ips, func(ctx context.Context, ip netip.Addr) (net.Conn, error) {
		conn, err := dialer.DialContext(ctx, "tcp", net.JoinHostPort(ip.Unmap().String(), port))
		return directConn{conn}, err
	})
}

func lookup(ctx context.Context, host string) ([]netip.Addr, error) {
	if ip, err := netip.ParseAddr(host); err == nil {
		return []netip.Addr{ip}, nil
	}
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	return lookupIP(ctx, "ip", host)
}

func handshake(ctx context.Context, raw net.Conn, addr string, config *tls.Config) (*managerConn, error) {
	ctx, cancel := context.WithTimeout(ctx, tlsTimeout)
	defer cancel()
	conn, began := &managerConn{Conn: tls.Client(raw, config), manager: addr}, time.Now()
	if _, conn.direct = raw.(directConn); conn.direct {
		conn.distance = sendq.SocketRTT(raw)
	}
	err := conn.HandshakeContext(ctx)
	conn.handshake = time.Since(began)
	conn.distance = cmp.Or(conn.distance, conn.handshake)
	return conn, liveness.Answered(explainAlert(err))
}

// ask sends a message in place of a hello, and closes the connection after the answer. The guest's link stays. A
// manager that does not know the message answers with [io.EOF].
func (conn *managerConn) ask(ctx context.Context, m *wire.Message) (*wire.Message, error) {
	return conn.askAfter(ctx, m, nil, func(context.Context, *wire.Link) error { return nil })
}

// askAfter is like ask, but calls check first, and asks only if that succeeds. pong is as in [wire.Config].
func (conn *managerConn) askAfter(ctx context.Context, m *wire.Message, pong func(time.Duration), check func(context.Context, *wire.Link) error) (*wire.Message, error) {
	link := wire.New(wire.Config{Conn: conn.Conn, Deliver: func([]byte, int) {}, Counters: new(wire.Counters), Pong: pong})
	defer link.Close()
	ctx, cancel := context.WithTimeout(ctx, welcomeTimeout)
	defer cancel()
	defer context.AfterFunc(ctx, link.Abort)()
	var answer *wire.Message
	var all errgroup.Group
	all.Go(func() (err error) {
		answer, err = link.Read()
		return err
	})
	err := check(ctx, link)
	if err == nil {
		err = link.Write(m)
	} else {
		link.Abort()
	}
	if err = cmp.Or(err, all.Wait()); err == nil && answer.Error != nil {
		return nil, answer.Error
	}
	return answer, err
}

// explainAlert translates the TLS alerts of managers. crypto/tls has no type for them.
func explainAlert(err error) error {
	switch {
	case err == nil:
		return nil
	case strings.HasSuffix(err.Error(), "remote error: tls: internal error"):
		return errUnknown
	case strings.HasSuffix(err.Error(), "remote error: tls: no application protocol"):
		return wire.ErrWrongManager
	}
	return err
}
