package sessions

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"slices"
	"strings"

	"golang.org/x/net/http/httpproxy"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/host/envproxy"
	"github.com/ovnd/ovnd/internal/host/neterr"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/proc/budget"
	"github.com/ovnd/ovnd/internal/tcp/eyeballs"
	"github.com/ovnd/ovnd/internal/tcp/httpconnect"
	"github.com/ovnd/ovnd/netstack/proxy"
)

// A chainingDialer reaches destinations outside of the networks via the HTTP proxy of the user's company.
type chainingDialer struct {
	dialer
	// settings come from the client's shell. If settings is nil, this process's environment applies. The machine may have
	// moved to another network since the process started, so a direct connection then has a head start.
	settings *types.UpstreamProxy
}

// DialContext implements [proxy.Dialer].
func (d chainingDialer) DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	if network != "tcp" {
		return d.dialer.DialContext(ctx, network, addr)
	}
	return d.dialTCP(ctx, "https", addr, func(ctx context.Context, upstream *url.URL) (net.Conn, error) {
		return httpconnect.Via(ctx, upstream, addr)
	})
}

// DialHTTP connects for a plain HTTP request. It returns a [proxy.Upstream] if the request has to go to a proxy.
func (d chainingDialer) DialHTTP(ctx context.Context, addr string) (net.Conn, error) {
	return d.dialTCP(ctx, "http", addr, func(ctx context.Context, upstream *url.URL) (net.Conn, error) {
		c, err := httpconnect.DialProxy(ctx, upstream)
		if err != nil {
			return nil, err
		}
		return &proxy.Upstream{Conn: c, Authorization: httpconnect.Authorization(upstream.User)}, nil
	})
}

func (d chainingDialer) dialTCP(ctx context.Context, scheme, addr string, via func(context.Context, *url.URL) (net.Conn, error)) (net.Conn, error) {
	direct := func(ctx context.Context) (net.Conn, error) { return d.dialer.DialContext(ctx, "tcp", addr) }
	upstream, tryDirect := d.upstreamFor(&url.URL{Scheme: scheme, Host: addr})
	if upstream == nil || !d.mayLeave(ctx, addr) {
		return direct(ctx)
	}
	proxied := func(ctx context.Context) (net.Conn, error) {
		c, err := via(ctx, upstream)
		if err != nil {
			return nil, fmt.Errorf("%s via %s_PROXY: %w", addr, strings.ToUpper(scheme), err)
		}
		if err := budget.Proxy.AdmitNext(); err != nil { // c may hide its descriptor
			return nil, errors.Join(err, c.Close())
		}
		return c, nil
	}
	if tryDirect {
		return eyeballs.First(ctx, direct, proxied)
	}
	return proxied(ctx)
}

// IsOwnProxy reports whether a URL, which may be nil, is one that `ovnd env` prints.
func IsOwnProxy(u *url.URL) bool { return u != nil && u.User.Username() == ownUser }

// upstreamFor returns the proxy for a URL, or nil. A proxy of ovnd, as after `ovnd env`, does not count.
func (d chainingDialer) upstreamFor(to *url.URL) (upstream *url.URL, tryDirect bool) {
	if s := d.settings; s != nil {
		upstream, _ = (&httpproxy.Config{HTTPProxy: s.HTTP, HTTPSProxy: s.HTTPS, NoProxy: s.NoProxy}).ProxyFunc()(to) // it fails only for CGI
	}
	if d.settings == nil || IsOwnProxy(upstream) {
		upstream, _ = envproxy.ForURL(to)
		tryDirect = true
	}
	unsupported := upstream != nil && upstream.Scheme != "http" && upstream.Scheme != "https"
	if IsOwnProxy(upstream) || unsupported {
		return nil, false
	}
	return upstream, tryDirect
}

// mayLeave reports whether addr is outside the networks, and connections may go there. It does not ask the machine's
// resolver, which may know no public names behind a proxy. A name without a dot never goes to the upstream proxy: it is a
// service that does not exist, or a nearby machine.
func (d chainingDialer) mayLeave(ctx context.Context, addr string) bool {
	name, port, err := splitTarget(addr)
	if err != nil || d.endpoint.Egress == nil || !strings.ContainsAny(name, ".:") {
		return false
	}
	if ip, err := netip.ParseAddr(name); err == nil {
		if _, ok := d.endpoint.Egress("tcp", netip.AddrPortFrom(ip.Unmap(), port)); !ok {
			return false
		}
	}
	if _, err := d.endpoint.Resolve(ctx, name); !errors.Is(err, neterr.ErrNoName) && !errors.Is(err, neterr.ErrOutside) {
		return false
	}
	networks, err := d.endpoint.Networks.Snapshots(ctx)
	hasExit := len(networks) == 0 || slices.ContainsFunc(networks, func(n *directory.Snapshot) bool { return !n.Internal })
	return err == nil && hasExit
}
