package proxy

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// A client that closed its direction still waits for an answer; one that closed its
// socket does not.
func TestGone(t *testing.T) {
	for _, at := range [][2]string{{"tcp4", "127.0.0.1:0"}, {"tcp6", "[::1]:0"}, {"unix", filepath.Join(t.TempDir(), "s")}} {
		ln, err := net.Listen(at[0], at[1])
		if err != nil {
			t.Fatal(err)
		}
		defer ln.Close()
		for _, reset := range []bool{false, true} {
			theirs, ours := connected(t, ln)
			if hasClosed(ours) {
				t.Errorf("%s: hasClosed = true for a connected client", at[0])
			}
			_, _ = theirs.Write([]byte("early"))
			if err := theirs.(interface{ CloseWrite() error }).CloseWrite(); err != nil {
				t.Fatal(err)
			}
			_, _ = io.ReadAll(ours) // until the client's direction is closed
			if hasClosed(ours) {
				t.Errorf("%s: hasClosed = true for a client that only closed its direction", at[0])
			}
			if tcp, ok := theirs.(*net.TCPConn); ok && reset {
				_ = tcp.SetLinger(0)
			}
			theirs.Close()
			eventually.Within(testTimeout).True(t, at[0]+": hasClosed for a closed socket", func() bool { return hasClosed(ours) })
		}
	}
}

// A silent dialer blocks until its context ends.
type silent struct {
	dialing chan struct{}
	ended   chan error
}

func newSilent() silent { return silent{make(chan struct{}, 1), make(chan error, 1)} }

func (s silent) DialContext(ctx context.Context, _, _ string) (net.Conn, error) {
	s.dialing <- struct{}{}
	<-ctx.Done()
	s.ended <- ctx.Err()
	return nil, ctx.Err()
}

// If a client closes its connection while the proxy still connects, its slot is
// free at once, unless it has sent data.
func TestClientLeavesWhileDialing(t *testing.T) {
	for name, ask := range map[string]string{
		"SOCKS": "\x05\x01\x00\x05\x01\x00\x03\x01a\x00\x50",
		"HTTP":  "CONNECT a:80 HTTP/1.1\r\nHost: a:80\r\n\r\n",
	} {
		t.Run(name, func(t *testing.T) {
			ln, err := net.Listen("tcp", "127.0.0.1:0")
			if err != nil {
				t.Fatal(err)
			}
			dialer := newSilent()
			s := serveOn(t, Config{Own: dialer, Anybody: true}, ln)
			leaves(t, ln.Addr(), ask, dialer, s.Active)
		})
	}
}

// The same holds for the clients of a forwarded port.
func TestForwardsClientLeavesWhileDialing(t *testing.T) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	dialer := newSilent()
	f := &Forward{Dial: func(ctx context.Context) (net.Conn, error) { return dialer.DialContext(ctx, "", "") }, Anybody: true}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- f.Serve(ctx, ln) }()
	leaves(t, ln.Addr(), "", dialer, f.Active)
	cancel()
	if err := <-done; err != nil {
		t.Error(err)
	}
}

func leaves(t *testing.T, at net.Addr, ask string, dialer silent, active func() int) {
	t.Helper()
	c := dialProxy(t, at.(*net.TCPAddr))
	if _, err := c.Write([]byte(ask)); err != nil {
		t.Fatal(err)
	}
	<-dialer.dialing
	if n := active(); n != 1 {
		t.Errorf("%d slots are in use, want 1", n)
	}
	c.Close()
	select {
	case err := <-dialer.ended:
		if !errors.Is(err, context.Canceled) {
			t.Errorf("dial ended with %v, want context.Canceled", err)
		}
	case <-time.After(testTimeout):
		t.Fatal("dial did not end")
	}
	eventually.Within(testTimeout).True(t, "the slot is free", func() bool { return active() == 0 })
}

func TestHangUpOfOtherConnections(t *testing.T) {
	pipe, _ := net.Pipe()
	_, ours := connected(t, closing(net.Listen("unix", fmt.Sprint("@ovnd-test-", os.Getpid())))(t))
	ours.Close()
	if hasClosed(pipe) || hasUnread(pipe) || !hasClosed(ours) {
		t.Error("a pipe must count as open and empty, and a socket that the proxy has closed as closed")
	}
}
