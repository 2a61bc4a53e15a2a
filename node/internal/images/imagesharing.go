package images

import (
	"context"
	"crypto/tls"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"time"

	"golang.org/x/net/netutil"

	"github.com/ovnd/ovnd/internal/image"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/node/internal/overlay"
)

const (
	// imagePort is the port at which nodes serve images to each other, at their lb-
	// addresses on the ingress network. No port of the machine is used.
	imagePort = 5000
	// imageDialTimeout is how long another node may take to answer.
	imageDialTimeout = 3 * time.Second
	// imageConnections limits the connections of other nodes. Further ones wait.
	imageConnections = 256
	// imageStallTimeout ends the connection of a node that takes no data.
	imageStallTimeout = 30 * time.Second
)

// imageSharing serves this node's images to the other nodes of its swarm, and fetches
// theirs. Both ends authenticate with certificates of the swarm.
type imageSharing struct {
	log        *slog.Logger
	membership *overlay.Membership
}

// Share fetches missing images from the other nodes of a swarm from now on. The returned
// function serves this node's images to them until its context ends.
func (im *Images) Share(m *overlay.Membership) (serve func(context.Context) error) {
	s := &imageSharing{log: im.log, membership: m}
	im.mu.Lock()
	defer im.mu.Unlock()
	im.sharing = s
	return func(ctx context.Context) error { return s.run(ctx, im.handler()) }
}

// run serves the images until ctx ends.
func (s *imageSharing) run(ctx context.Context, images http.Handler) error {
	srv := &http.Server{Handler: images, ReadHeaderTimeout: imageDialTimeout, IdleTimeout: imageStallTimeout, ErrorLog: slog.NewLogLogger(s.log.Handler(), slog.LevelDebug)}
	defer srv.Close() //nolint:errcheck // its listener has ended
	stop := context.AfterFunc(ctx, func() { _ = srv.Close() })
	defer stop()
	s.membership.ServeOnIngress(ctx, imagePort, func(ln net.Listener) error {
		return srv.Serve(admitMembers(ln, s.membership.TLSConfig))
	})
	return nil
}

// admitMembers returns a listener for the swarm's nodes. It calls current for each connection, because
// certificates are renewed.
func admitMembers(ln net.Listener, current func() (*tls.Config, error)) net.Listener {
	return tls.NewListener(limitConnections(ln, imageConnections, imageStallTimeout), &tls.Config{
		MinVersion:         tls.VersionTLS13,
		GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) { return current() },
	})
}

// limitConnections returns a listener with at most n connections at a time. It closes those
// that take no data for the time stall.
func limitConnections(ln net.Listener, n int, stall time.Duration) net.Listener {
	return netutil.LimitListener(stallListener{ln, stall}, n)
}

type stallListener struct {
	net.Listener
	stall time.Duration
}

func (l stallListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return stallConn{c, l.stall}, nil
}

type stallConn struct {
	net.Conn
	stall time.Duration
}

func (c stallConn) Write(b []byte) (int, error) {
	if err := c.SetWriteDeadline(time.Now().Add(c.stall)); err != nil {
		return 0, err
	}
	return c.Conn.Write(b)
}

// peers returns the other nodes on the ingress network.
func (s *imageSharing) peers() (list []image.Peer) {
	b, snap := s.membership.IngressBalancer()
	if b == nil {
		return nil
	}
	cfg, err := s.membership.TLSConfig()
	if err != nil {
		return nil
	}
	for addr, ep := range snap.Endpoints.All() {
		if ep.Kind != directory.LoadBalancer || ep.VTEP == s.membership.VTEP() {
			continue
		}
		list = append(list, image.Peer{
			Host:      fmt.Sprintf("node-%s.swarm:%d", strings.NewReplacer(".", "-", ":", "-").Replace(addr.String()), imagePort),
			Transport: &http.Transport{DialTLSContext: dialNode(b, netip.AddrPortFrom(addr, imagePort), cfg), IdleConnTimeout: imageDialTimeout},
		})
	}
	return list
}

// dialNode connects to another node over the ingress network.
func dialNode(b *overlay.Balancer, to netip.AddrPort, cfg *tls.Config) func(context.Context, string, string) (net.Conn, error) {
	return func(ctx context.Context, _, _ string) (net.Conn, error) {
		ctx, cancel := context.WithTimeout(ctx, imageDialTimeout)
		defer cancel()
		c, err := b.DialContext(ctx, "tcp", to)
		if err != nil {
			return nil, err
		}
		secured := tls.Client(c, cfg)
		if err := secured.HandshakeContext(ctx); err != nil {
			_ = c.Close()
			return nil, err
		}
		return secured, nil
	}
}
