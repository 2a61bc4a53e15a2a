//go:build linux

package proxy

import (
	"context"
	"errors"
	"io"
	"net"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// A cutWay leads a client to the server "far:80". The lengths are those of the bytes that precede the data.
type cutWay struct {
	request            string
	toServer, toClient int
}

const (
	uploadHead   = "POST / HTTP/1.1\r\nHost: far\r\nContent-Length: 99\r\n\r\n"
	downloadHead = "HTTP/1.0 200 OK\r\n\r\n"
)

var cutWays = map[string]cutWay{
	"forward": {},
	"SOCKS":   {request: "\x05\x01\x00\x05\x01\x00\x03\x03far\x00\x50", toClient: 2 + 10},
	"CONNECT": {request: "CONNECT far:80 HTTP/1.1\r\n\r\n", toClient: len("HTTP/1.1 200 Connection established\r\n\r\n")},
	"HTTP":    {request: strings.Replace(uploadHead, "/", "http://far/", 1), toServer: len(uploadHead)},
}

// open returns both ends of a connection whose response has begun. stop ends the proxy, which closes its sockets as
// the kernel does for a killed process.
func (w cutWay) open(t *testing.T) (client, server *net.TCPConn, stop func()) {
	t.Helper()
	listen := func() *net.TCPListener {
		ln, err := net.ListenTCP("tcp4", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { ln.Close() })
		return ln
	}
	near, far := listen(), listen()
	names := world{"far:80": far.Addr().(*net.TCPAddr).AddrPort()}
	serve := New(Config{Own: names}).Serve
	if w.request == "" {
		serve = (&Forward{Dial: func(ctx context.Context) (net.Conn, error) { return names.DialContext(ctx, "tcp", "far:80") }}).Serve
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() { defer close(done); serve(ctx, near) }()
	client = dialProxy(t, near.Addr().(*net.TCPAddr))
	io.WriteString(client, w.request)
	server, err := far.AcceptTCP()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { server.Close() })
	server.SetDeadline(time.Now().Add(testTimeout))
	_, err1 := io.CopyN(io.Discard, server, int64(w.toServer))
	_, err2 := io.WriteString(server, downloadHead)
	_, err3 := io.CopyN(io.Discard, client, int64(w.toClient+len(downloadHead)))
	if err := errors.Join(err1, err2, err3); err != nil {
		t.Fatal(err)
	}
	return client, server, func() { cancel(); <-done }
}

func TestCutEndsWithReset(t *testing.T) {
	for name, way := range cutWays {
		t.Run(name, func(t *testing.T) {
			client, server, stop := way.open(t)
			stop()
			for who, c := range map[string]net.Conn{"client": client, "server": server} {
				if _, err := io.ReadAll(c); !errors.Is(err, syscall.ECONNRESET) {
					t.Errorf("the %s got %v, want a reset", who, err)
				}
			}
		})
	}
}

// TestCutSparesCompleteData: a slow client gets all of a download that has ended before the proxy.
func TestCutSparesCompleteData(t *testing.T) {
	const size = 400 << 10 // more than the client's receive buffer
	for name, way := range cutWays {
		t.Run(name, func(t *testing.T) {
			client, server, stop := way.open(t)
			server.Write(make([]byte, size))
			server.CloseWrite()
			eventually.True(t, "the proxy has queued its FIN", func() bool { return hasQueuedFIN(client) })
			stop()
			if got, err := io.ReadAll(client); len(got) != size || err != nil {
				t.Errorf("the client got %d of %d bytes, and %v", len(got), size, err)
			}
		})
	}
}

// hasQueuedFIN reports whether this process has the peer of c, and that has data to send before its FIN.
func hasQueuedFIN(c *net.TCPConn) bool {
	for fd := range 1024 {
		name, _ := unix.Getpeername(fd)
		if peer, ok := name.(*unix.SockaddrInet4); ok && peer.Port == c.LocalAddr().(*net.TCPAddr).Port {
			info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
			return err == nil && info.State == unix.BPF_TCP_FIN_WAIT1
		}
	}
	return false
}
