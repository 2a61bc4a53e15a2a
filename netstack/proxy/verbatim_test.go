//go:build linux

package proxy

import (
	"context"
	"io"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"
)

// origin returns a dialer for web:80, and a function that accepts the next connection there.
func origin(t *testing.T) (world, func() net.Conn) {
	ln, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { ln.Close() })
	_ = ln.SetDeadline(time.Now().Add(testTimeout))
	return world{"web:80": netip.MustParseAddrPort(ln.Addr().String())}, func() net.Conn {
		t.Helper()
		c, err := ln.Accept()
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { c.Close() })
		_ = c.SetDeadline(time.Now().Add(testTimeout))
		return c
	}
}

// expect reads want, and fails at the first byte that differs.
func expect(t *testing.T, c net.Conn, want string) {
	t.Helper()
	for i := range len(want) {
		if got := read(t, c, 1); got[0] != want[i] {
			t.Fatalf("received %q, want %q", want[:i]+string(got), want)
		}
	}
}

func expectEnd(t *testing.T, c net.Conn) {
	t.Helper()
	if rest, err := io.ReadAll(c); len(rest) > 0 || err != nil {
		t.Fatalf("received %q and %v, want the end", rest, err)
	}
}

// All requests share one connection to the proxy, so that a mistake in the framing shows in the next.
func TestHTTPIsVerbatim(t *testing.T) {
	web, accept := origin(t)
	c := dialProxy(t, start(t, Config{Own: web, Anybody: true}))
	const host, ok = " HTTP/1.1\r\nHost: web\r\n", "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n"
	const chunks = "Transfer-Encoding: chunked\r\nTrailer: sum\r\n\r\n3;x=y\r\nabc\r\n00A\r\n0123\r\n\r\n89\r\n0\r\nsum: 1\r\n\r\n"
	for _, tc := range []struct{ request, arrives, response string }{
		{request: "GET http://web/a?ids=1;2;3&sort=up&q=100%" + host + "\r\n", response: ok},
		{request: "GET http://web//a/../b%2fc/{x}|y/100%/%zz/ä?" + host + "\r\n", response: ok},
		{
			request:  "GET http://web/ HTTP/1.1\r\nsoapAction: a\r\nhost: virtual\r\nPragma: no-cache\r\nX-Forwarded-For: 192.0.2.1\r\nForwarded: for=x\r\n\r\n",
			response: "HTTP/1.1 200 Fine\r\nx-b: 1\r\nX-A: 2\r\ncontent-length: 6\r\n\r\n<html>",
		},
		{request: "POST http://web/" + host + "TE: trailers\r\n" + chunks, response: "HTTP/1.1 200 OK\r\n" + chunks},
		{request: "PUT http://web/" + host + "Content-Length: 2\r\n\r\nab", response: "HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\n" + ok},
		{request: "HEAD http://web/" + host + "\r\n", response: "HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n"},
		{request: "GET http://web/" + host + "\r\n", response: "HTTP/1.1 304 Not Modified\r\nContent-Type: a/b\r\nContent-Length: 9\r\n\r\n"},
		{"\r\nGET HTTP://me@web:80?x" + host + "proxy-authorization: Basic Og==\r\nProxy-Connection: a,\r\n b\r\nA: b\r\n\r\n", "GET /?x" + host + "A: b\r\n\r\n", ok},
		{"OPTIONS http://web HTTP/1.1\r\n\r\n", "OPTIONS *" + host + "\r\n", ok},
	} {
		if tc.arrives == "" {
			tc.arrives = strings.Replace(tc.request, "http://web", "", 1)
		}
		exchange(t, c, []byte(tc.request))
		far := accept()
		expect(t, far, tc.arrives)
		exchange(t, far, []byte(tc.response))
		expect(t, c, tc.response)
		expectEnd(t, far)
	}
}

func TestHTTPStreams(t *testing.T) {
	// A step is sent by the client if it begins with >, otherwise by the server. Without text it is a half-close.
	const post = " HTTP/1.1\r\nHost: web\r\nContent-Length: 2\r\n"
	for name, steps := range map[string][]string{
		"upgrade": {
			">GET http://web/ HTTP/1.1\r\nHost: web\r\nConnection: keep-alive, Upgrade\r\nUpgrade: x\r\n\r\n",
			"<HTTP/1.1 101 Go\r\nUpgrade: x\r\n\r\nfirst", ">ping", ">", "<pong", "<",
		},
		"continue":        {">POST http://web/" + post + "Expect: 100-continue\r\n\r\n", "<HTTP/1.1 100 Continue\r\n\r\n", ">ab", "<HTTP/1.0 200 OK\r\n\r\na", "<b", "<"},
		"early response":  {">POST http://web/" + post + "\r\na", "<HTTP/1.1 202 OK\r\nContent-Length: 0\r\n\r\n", ">b"},
		"client finishes": {">POST http://web/" + post + "\r\nab", ">", "<HTTP/1.1 204 OK\r\n\r\n"},
		"server breaks":   {">POST http://web/" + post + "\r\nab", "<HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\na", "<"},
	} {
		t.Run(name, func(t *testing.T) {
			web, accept := origin(t)
			var c net.Conn = dialProxy(t, start(t, Config{Own: web, Anybody: true}))
			exchange(t, c, []byte(steps[0][1:]))
			far := accept()
			expect(t, far, strings.Replace(steps[0][1:], "http://web", "", 1))
			for _, step := range steps[1:] {
				from, to := c, far
				if step[0] == '<' {
					from, to = far, c
				}
				if len(step) == 1 {
					_ = from.(*net.TCPConn).CloseWrite()
					expectEnd(t, to)
					continue
				}
				exchange(t, from, []byte(step[1:]))
				expect(t, to, step[1:])
			}
		})
	}
}

// A slowDialer takes longer than a proxy needs to notice that its client has closed.
type slowDialer struct{ Dialer }

func (d slowDialer) DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	select {
	case <-ctx.Done():
		return nil, ctx.Err()
	case <-time.After(3 * hangUpInterval):
		return d.Dialer.DialContext(ctx, network, addr)
	}
}

// A client that writes and closes at once loses nothing, even if it has read no answer of the proxy.
func TestClientWritesAndCloses(t *testing.T) {
	words := strings.Repeat("last words\n", 1000) // more than the proxy buffers
	const post = "/ HTTP/1.1\r\nHost: web\r\nContent-Length: 11000\r\n\r\n"
	for name, tc := range map[string]struct{ sent, arrives string }{
		"forward":        {words, words},
		"SOCKS":          {"\x05\x01\x00\x05\x01\x00\x03\x03web\x00\x50" + words, words},
		"SOCKS password": {"\x05\x01\x02\x01\x00\x00\x05\x01\x00\x03\x03web\x00\x50short", "short"},
		"CONNECT":        {"CONNECT web:80 HTTP/1.1\r\nHost: web\r\n\r\n" + words, words},
		"CONNECT short":  {"CONNECT web:80 HTTP/1.1\r\nHost: web\r\n\r\nshort", "short"},
		"plain HTTP":     {"POST http://web" + post + words, "POST " + post + words},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			web, accept := origin(t)
			ln, err := net.Listen("tcp", "127.0.0.1:0")
			if err != nil {
				t.Fatal(err)
			}
			c := dialProxy(t, ln.Addr().(*net.TCPAddr))
			exchange(t, c, []byte(tc.sent))
			c.Close()
			if name == "forward" {
				dial := func(ctx context.Context) (net.Conn, error) { return slowDialer{web}.DialContext(ctx, "tcp", "web:80") }
				go (&Forward{Dial: dial, Anybody: true}).Serve(t.Context(), ln)
			} else {
				serveOn(t, Config{Own: slowDialer{web}, Anybody: true}, ln)
			}
			if got, err := io.ReadAll(accept()); string(got) != tc.arrives {
				t.Errorf("%d of %d bytes have arrived: %v", len(got), len(tc.arrives), err)
			}
		})
	}
}
