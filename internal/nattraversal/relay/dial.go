package relay

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/netip"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/tcp/eyeballs"
	"github.com/ovnd/ovnd/internal/tcp/httpconnect"
	"github.com/ovnd/ovnd/internal/tcp/liveness"
)

// A dialer opens connections to relays.
type dialer struct {
	addr    netip.Addr // to announce; unspecified: the connection only observes
	hello   helloMessage
	own     crypto.Credentials
	removed func(nodeID string) bool
}

// An opened connection, after the handshake of this protocol.
type opened struct {
	welcomeMessage
	server  netip.Addr // its address in gossip, as it says
	stream  *stream
	tls     *tls.Conn
	reader  *bufio.Reader
	rtt     time.Duration
	proxied bool
}

func (o *opened) Close() error { return o.stream.Close() }

// open connects to a relay by the first of its addresses (host:port) at which a node of the swarm
// answers: directly, or via the proxy that the environment names for that address.
func (d dialer) open(ctx context.Context, addrs ...string) (*opened, error) {
	// Only the winner says hello: the relay sends by a node's newest connection.
	o, err := eyeballs.FirstOf(ctx, addrs, func(ctx context.Context, addr string) (*opened, error) {
		return httpconnect.Handshake(ctx, addr, func(ctx context.Context) (net.Conn, error) { return d.dialDirect(ctx, addr) }, d.handshake)
	})
	if err != nil {
		return nil, liveness.Classify(err)
	}
	stop := context.AfterFunc(ctx, func() { _ = o.Close() })
	err = d.greet(o)
	if !stop() {
		err = ctx.Err()
	}
	if err != nil {
		_ = o.Close()
		return nil, err
	}
	return o, nil
}

// A directConn is a connection that passes no proxy.
type directConn struct{ *net.TCPConn }

// dialDirect prefers a connection from the node's own address, because relays compare that with
// the address in gossip.
func (d dialer) dialDirect(ctx context.Context, addr string) (net.Conn, error) {
	dialer := liveness.Dialer()
	if !d.addr.IsUnspecified() && !encap.IsNodeAddr(d.addr) {
		dialer.LocalAddr = net.TCPAddrFromAddrPort(netip.AddrPortFrom(d.addr, 0))
	}
	c, err := dialer.DialContext(ctx, "tcp", addr)
	if err != nil && dialer.LocalAddr != nil && !errors.Is(err, unix.ECONNREFUSED) {
		// The machine may lack the address, or have no route from there.
		dialer.LocalAddr = nil
		c, err = dialer.DialContext(ctx, "tcp", addr)
	}
	if err != nil {
		return nil, err
	}
	return directConn{c.(*net.TCPConn)}, nil
}

// handshake does the TLS handshake.
func (d dialer) handshake(ctx context.Context, nc net.Conn) (*opened, error) {
	_, direct := nc.(directConn)
	o := &opened{stream: newStream(nc), proxied: !direct}
	o.tls = tls.Client(o.stream, tlsConfig(d.own, d.removed))
	return o, liveness.Answered(handshakeError(o.tls.HandshakeContext(ctx)))
}

// greet sends hello and reads welcome.
func (d dialer) greet(o *opened) error {
	sent := time.Now()
	if _, err := o.tls.Write(appendFrame(nil, hello, d.addr, d.hello.encode())); err != nil {
		return err
	}
	o.reader = bufio.NewReaderSize(o.tls, readerLen)
	kind, server, b, err := readFrame(o.reader)
	if err != nil {
		return err
	}
	o.server, o.rtt = server, time.Since(sent)
	m, ok := parseWelcome(b)
	if !ok || kind != welcome {
		return errors.New("the relay's answer is malformed")
	}
	o.welcomeMessage = m
	_, _ = o.reader.Discard(len(b))
	return nil
}
