//go:build linux

package proxy

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/ovnd/ovnd/internal/host/neterr"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const testTimeout = time.Minute

// A world is a dialer with a fixed set of names and their addresses.
type world map[string]any // netip.AddrPort or error

// DialContext implements [Dialer].
func (w world) DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	switch to := w[addr].(type) {
	case netip.AddrPort:
		return new(net.Dialer).DialContext(ctx, network, to.String())
	case error:
		return nil, fmt.Errorf("connect to %s: %w", addr, to)
	}
	return nil, fmt.Errorf("%s: %w", addr, neterr.ErrNoName)
}

// failures returns a dialer that fails with a different error for each name.
func failures() world {
	return world{
		"refused:1": syscall.ECONNREFUSED, "absent:1": neterr.ErrUnavailable, "silent:1": syscall.ETIMEDOUT,
		"slow:1": context.DeadlineExceeded, "nohost:1": syscall.EHOSTUNREACH, "nonet:1": syscall.ENETUNREACH,
		"secret:1": neterr.ErrForbidden, "odd:1": errors.New("odd"),
	}
}

// start runs a proxy at a loopback address until the test ends.
func start(t *testing.T, cfg Config) *net.TCPAddr {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	serveOn(t, cfg, ln)
	return ln.Addr().(*net.TCPAddr)
}

func serveOn(t *testing.T, cfg Config, ln net.Listener) *Server {
	t.Helper()
	s := New(cfg)
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- s.Serve(ctx, ln) }()
	t.Cleanup(func() {
		cancel()
		select {
		case err := <-done:
			if err != nil {
				t.Errorf("Serve: %v", err)
			}
		case <-time.After(testTimeout):
			t.Error("Serve did not return")
		}
	})
	return s
}

// webServer starts a server that answers with the request, and returns its address.
func webServer(t *testing.T) netip.AddrPort {
	t.Helper()
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintf(w, "%s %s %s\n", r.Method, r.Host, r.URL)
		for name := range r.Header {
			if strings.HasPrefix(name, "Proxy-") || name == "X-Forwarded-For" {
				fmt.Fprintf(w, "leaked %s\n", name)
			}
		}
	}))
	t.Cleanup(srv.Close)
	return netip.MustParseAddrPort(srv.Listener.Addr().String())
}

// echoServer returns received data until the client closes its direction.
func echoServer(t *testing.T) netip.AddrPort {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var work sync.WaitGroup
	work.Go(func() {
		for {
			c, err := ln.Accept()
			if err != nil {
				return
			}
			work.Go(func() {
				defer c.Close()
				_, _ = io.Copy(c, c)
			})
		}
	})
	t.Cleanup(func() {
		ln.Close()
		work.Wait()
	})
	return netip.MustParseAddrPort(ln.Addr().String())
}

func dialProxy(t *testing.T, at *net.TCPAddr) *net.TCPConn {
	t.Helper()
	c, err := net.DialTCP("tcp", nil, at)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	_ = c.SetDeadline(time.Now().Add(testTimeout))
	return c
}

// connected returns both ends of a new connection to ln.
func connected(t *testing.T, ln net.Listener) (theirs, ours net.Conn) {
	t.Helper()
	theirs, err := net.Dial(ln.Addr().Network(), ln.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { theirs.Close() })
	ours, err = ln.Accept()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { ours.Close() })
	return theirs, ours
}

// handshake greets a SOCKS server, with credentials unless user is empty. It
// returns the method that the server selected, and the status of the
// authentication.
func handshake(t *testing.T, c net.Conn, user, password string) (method, status byte) {
	t.Helper()
	method = methodNone
	if user != "" {
		method = methodPassword
	}
	exchange(t, c, []byte{5, 1, method})
	b := read(t, c, 2)
	if b[0] != 5 {
		t.Fatalf("SOCKS version %d, want 5", b[0])
	}
	if b[1] != methodPassword {
		return b[1], 0
	}
	exchange(t, c, concat([]byte{1, byte(len(user))}, []byte(user), []byte{byte(len(password))}, []byte(password)))
	return b[1], read(t, c, 2)[1]
}

func concat(parts ...[]byte) []byte { return bytes.Join(parts, nil) }

func exchange(t *testing.T, c net.Conn, b []byte) {
	t.Helper()
	if _, err := c.Write(b); err != nil {
		t.Fatal(err)
	}
}

func read(t *testing.T, c io.Reader, n int) []byte {
	t.Helper()
	b := make([]byte, n)
	if _, err := io.ReadFull(c, b); err != nil {
		t.Fatalf("read: %v", err)
	}
	return b
}

// ask sends a SOCKS request for a name and returns the reply's code and address.
func ask(t *testing.T, c net.Conn, command byte, name string, port uint16) (byte, netip.AddrPort) {
	t.Helper()
	b := concat([]byte{5, command, 0, addressName, byte(len(name))}, []byte(name))
	exchange(t, c, binary.BigEndian.AppendUint16(b, port))
	head := read(t, c, 4)
	n := 4
	if head[3] == addressIPv6 {
		n = 16
	}
	addr, _ := netip.AddrFromSlice(read(t, c, n))
	return head[1], netip.AddrPortFrom(addr, binary.BigEndian.Uint16(read(t, c, 2)))
}
