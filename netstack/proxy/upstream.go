package proxy

import (
	"cmp"
	"context"
	"net"
)

// An httpDialer is a [Dialer] that may send plain HTTP via another proxy. Most proxies allow CONNECT only
// for port 443.
type httpDialer interface {
	// DialHTTP connects to the server at addr, or returns an *Upstream.
	DialHTTP(ctx context.Context, addr string) (net.Conn, error)
}

// An Upstream is a connection to another HTTP proxy.
type Upstream struct {
	net.Conn
	Authorization string // the value of Proxy-Authorization, or empty
}

// dial connects to the server of a request in absolute form, or to the next proxy.
func (r *httpRequest) dial(dialer Dialer) (net.Conn, error) {
	addr := net.JoinHostPort(r.URL.Hostname(), cmp.Or(r.URL.Port(), "80"))
	d, ok := dialer.(httpDialer)
	if !ok {
		return dialer.DialContext(r.Context(), "tcp", addr)
	}
	far, err := d.DialHTTP(r.Context(), addr)
	if r.upstream, ok = far.(*Upstream); ok {
		return r.upstream.Conn, nil
	}
	return far, err
}
