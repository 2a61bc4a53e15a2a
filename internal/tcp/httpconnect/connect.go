// Package httpconnect opens TCP connections by the CONNECT method of HTTP proxies.
package httpconnect

import (
	"bufio"
	"context"
	"crypto/tls"
	"encoding/base64"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"time"

	"github.com/ovnd/ovnd/internal/host/envproxy"
	"github.com/ovnd/ovnd/internal/tcp/eyeballs"
)

// proxyTime is how long a proxy may take.
const proxyTime = 10 * time.Second

// Proxy returns the proxy that HTTPS_PROXY and NO_PROXY name for addr (host:port); nil: none.
func Proxy(addr string) (*url.URL, error) {
	proxy, err := envproxy.ForManager(addr)
	if err != nil {
		return nil, fmt.Errorf("HTTPS_PROXY: %w", err)
	}
	return proxy, nil
}

// Address returns a proxy's host and port.
func Address(proxy *url.URL) string {
	port := proxy.Port()
	if port == "" {
		port = map[string]string{"http": "80", "https": "443"}[proxy.Scheme]
	}
	return net.JoinHostPort(proxy.Hostname(), port)
}

// Dial connects to addr (host:port) by direct. If that fails or takes long, and the environment
// names a proxy for addr, it tries the proxy as well. The first connection is returned.
func Dial(ctx context.Context, addr string, direct func(context.Context) (net.Conn, error)) (net.Conn, error) {
	return Handshake(ctx, addr, direct, func(_ context.Context, c net.Conn) (net.Conn, error) { return c, nil })
}

// Handshake is like [Dial], but returns the first connection on which handshake succeeds: some
// firewalls accept a connection and then reset it. It closes connections whose handshake fails.
func Handshake[C io.Closer](ctx context.Context, addr string, direct func(context.Context) (net.Conn, error), handshake func(context.Context, net.Conn) (C, error)) (C, error) {
	way := func(dial func(context.Context) (net.Conn, error)) eyeballs.Way[C] {
		return func(ctx context.Context) (done C, err error) {
			c, err := dial(ctx)
			if err != nil {
				return done, err
			}
			if done, err = handshake(ctx, c); err != nil {
				_ = c.Close()
			}
			return done, err
		}
	}
	proxy, err := Proxy(addr)
	if err != nil {
		var none C
		return none, err
	}
	if proxy == nil {
		return way(direct)(ctx)
	}
	return eyeballs.First(ctx, way(direct), way(func(ctx context.Context) (net.Conn, error) { return Via(ctx, proxy, addr) }))
}

// Via connects to addr (host:port) via a proxy. After the
// proxy has refused the password, Via returns that error for a while without asking again: many
// wrong attempts lock an account.
func Via(ctx context.Context, proxy *url.URL, addr string) (net.Conn, error) {
	if err := refusals.pending(proxy); err != nil {
		return nil, err
	}
	c, err := via(ctx, proxy, addr)
	refusals.note(proxy, err)
	return c, err
}

// DialProxy connects to a proxy itself.
func DialProxy(ctx context.Context, proxy *url.URL) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, proxyTime)
	defer cancel()
	var d interface {
		DialContext(ctx context.Context, network, address string) (net.Conn, error)
	}
	switch proxy.Scheme {
	case "http":
		d = &net.Dialer{}
	case "https":
		d = &tls.Dialer{Config: &tls.Config{RootCAs: envproxy.SystemRoots(), MinVersion: tls.VersionTLS12}}
	default:
		return nil, fmt.Errorf("HTTPS_PROXY: a proxy of type %s is not supported, only http and https", proxy.Scheme)
	}
	c, err := d.DialContext(ctx, "tcp", Address(proxy))
	if err != nil {
		return nil, fmt.Errorf("proxy: %w", err)
	}
	return c, nil
}

// Authorization returns the value of Proxy-Authorization for the user of a proxy's URL; empty for nil.
func Authorization(user *url.Userinfo) string {
	if user == nil {
		return ""
	}
	password, _ := user.Password()
	return "Basic " + base64.StdEncoding.EncodeToString([]byte(user.Username()+":"+password))
}

func via(ctx context.Context, proxy *url.URL, addr string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, proxyTime)
	defer cancel()
	c, err := DialProxy(ctx, proxy)
	if err != nil {
		return nil, err
	}
	stop := context.AfterFunc(ctx, func() { _ = c.Close() })
	err = request(c, addr, proxy.User)
	if !stop() && err == nil {
		err = ctx.Err()
	}
	if err != nil {
		_ = c.Close()
		return nil, fmt.Errorf("proxy %s: %w", proxy.Host, err)
	}
	return c, nil
}

// request asks the proxy at the other end of c for a connection.
func request(c net.Conn, addr string, user *url.Userinfo) error {
	req := &http.Request{Method: http.MethodConnect, URL: &url.URL{Opaque: addr}, Host: addr, Header: http.Header{}}
	if user != nil {
		req.Header.Set("Proxy-Authorization", Authorization(user))
	}
	if err := req.Write(c); err != nil {
		return err
	}
	resp, err := http.ReadResponse(bufio.NewReader(byteReader{c}), req)
	if err != nil {
		return err
	}
	if resp.StatusCode == http.StatusProxyAuthRequired {
		return fmt.Errorf("CONNECT %s: %s: %w", addr, resp.Status, ErrPassword)
	}
	if resp.StatusCode/100 != 2 { // RFC 9110 section 9.3.6
		return fmt.Errorf("CONNECT %s: %s", addr, resp.Status)
	}
	return nil
}

// A byteReader reads one byte at a time, so that the greeting of a server stays in the connection.
type byteReader struct{ r io.Reader }

func (b byteReader) Read(p []byte) (int, error) { return b.r.Read(p[:min(len(p), 1)]) }
