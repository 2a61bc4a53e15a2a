package sandbox

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/sandbox/sockets"
)

// greetPeers sends each client its address as a server in a sandbox sees it.
func greetPeers(args []string) error {
	l, err := net.Listen("tcp4", args[0])
	if err != nil {
		return err
	}
	fmt.Println("listening")
	for {
		c, err := l.Accept()
		if err != nil {
			return err
		}
		_, _ = io.WriteString(c, c.RemoteAddr().String())
		_ = c.Close()
	}
}

// greeting connects from an address to one in the sandbox, and returns the server's
// answer.
func greeting(s *Session, from, to netip.AddrPort) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	fd, err := s.Socket(ctx, from)
	if err != nil {
		return "", err
	}
	err = unix.Connect(fd, &unix.SockaddrInet4{Addr: to.Addr().As4(), Port: int(to.Port())})
	if errors.Is(err, unix.EINPROGRESS) {
		err = nil
	}
	f := os.NewFile(uintptr(fd), "socket in a sandbox")
	defer f.Close()
	if err != nil {
		return "", err
	}
	if err := f.SetDeadline(time.Now().Add(patience)); err != nil {
		return "", err
	}
	b, err := io.ReadAll(f)
	return string(b), err
}

// A node connects to a server in a sandbox through the kernel only, from any address.
// No packet leaves through the sandbox's device, which this test does not read.
func TestSocket(t *testing.T) {
	n := newFakeNode(t)
	s := n.spec(3)
	greet := helper(t, "greet", "10.10.0.3:80")
	server := startCLI(t, testRun{Spec: s, Args: greet.Args, Env: greet.Env})
	server.expect("listening")
	n.mu.Lock()
	session := n.sessions[s.ID]
	n.mu.Unlock()
	to := netip.MustParseAddrPort("10.10.0.3:80")
	for _, from := range []string{"10.10.0.9:4711", "198.51.100.7:4711", "10.10.0.3:4712", "127.0.0.1:4713"} {
		if got, err := greeting(session, netip.MustParseAddrPort(from), to); got != from || err != nil {
			t.Errorf("connection from %s: the server sees %q, error %v", from, got, err)
		}
	}
	from := netip.MustParseAddrPort("10.10.0.9:0")
	if _, err := greeting(session, from, netip.MustParseAddrPort("10.10.0.3:81")); !errors.Is(err, unix.ECONNREFUSED) {
		t.Errorf("connection to a closed port: error %v, want %v", err, unix.ECONNREFUSED)
	}
	if _, err := session.Socket(t.Context(), netip.MustParseAddrPort("[2001:db8::1]:0")); !errors.Is(err, sockets.ErrNone) {
		t.Errorf("IPv6 socket: error %v, want %v", err, sockets.ErrNone)
	}

	// Many connections at the same time need more than one batch.
	var all sync.WaitGroup
	for range 4 * sockets.Batch {
		all.Go(func() {
			got, err := greeting(session, from, to)
			if peer, perr := netip.ParseAddrPort(got); err != nil || perr != nil || peer.Addr() != from.Addr() {
				t.Errorf("one of many: the server sees %q, error %v", got, err)
			}
		})
	}
	all.Wait()

	n.stop()
	if _, err := session.Socket(t.Context(), from); !errors.Is(err, ErrDetached) {
		t.Errorf("socket of a detached sandbox: error %v, want %v", err, ErrDetached)
	}
}

// A shim of the released version provides no sockets.
func TestNoSockets(t *testing.T) {
	s := newSession(nil, nil)
	if _, err := s.Socket(t.Context(), netip.MustParseAddrPort("10.0.0.1:0")); !errors.Is(err, sockets.ErrNone) {
		t.Errorf("error %v, want %v", err, sockets.ErrNone)
	}
}

// A node finds the server on a sandbox's loopback address, and connects to it.
func TestDialLoopback(t *testing.T) {
	n := newFakeNode(t)
	s := n.spec(3)
	to := netip.MustParseAddrPort("127.0.0.1:3000")
	greet := helper(t, "greet", to.String())
	startCLI(t, testRun{Spec: s, Args: greet.Args, Env: greet.Env}).expect("listening")
	n.mu.Lock()
	session := n.sessions[s.ID]
	n.mu.Unlock()
	if got, err := session.Listeners(); len(got) != 1 || got[0].Addr != to {
		t.Errorf("listeners %v, %v; want %s", got, err, to)
	}
	for _, session.anySocket = range []bool{false, true} { // false: the shim of an older version
		c, err := session.Dial(t.Context(), "tcp", to)
		if err != nil {
			t.Fatal(err)
		}
		if got, err := io.ReadAll(c); string(got) != c.LocalAddr().String() {
			t.Errorf("the server sees %q, error %v", got, err)
		}
		c.Close()
	}
	if _, err := session.Dial(t.Context(), "tcp", netip.MustParseAddrPort("127.0.0.1:81")); !errors.Is(err, unix.ECONNREFUSED) {
		t.Errorf("connection to a closed port: error %v", err)
	}
	c, err := session.Dial(t.Context(), "udp", to)
	if err != nil {
		t.Fatal(err)
	}
	c.Close()
}

// A connection of Dial leaves through the sandbox's device, with the sandbox's address.
func TestDialOtherSandbox(t *testing.T) {
	n := newFakeNode(t)
	client, server := n.spec(2), n.spec(3)
	greet := helper(t, "greet", "0.0.0.0:80")
	for _, s := range []Spec{client, server} {
		startCLI(t, testRun{Spec: s, Args: greet.Args, Env: greet.Env}).expect("listening")
	}
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer n.join(ctx, client.ID, server.ID)()
	defer cancel()
	session, to := n.session(client.ID), netip.MustParseAddrPort("10.10.0.3:80")
	for _, session.anySocket = range []bool{true, false} { // false: the shim of an older version
		c, err := session.Dial(ctx, "tcp", to)
		if err != nil {
			t.Fatal(err)
		}
		got, err := io.ReadAll(c)
		if peer, _ := netip.ParseAddrPort(string(got)); peer.Addr() != netip.MustParseAddr("10.10.0.2") {
			t.Errorf("the server sees %q, error %v", got, err)
		}
		c.Close()
	}
	if _, err := session.Dial(ctx, "udp", to); !errors.Is(err, ErrOldShim) {
		t.Errorf("UDP with an older shim: error %v, want %v", err, ErrOldShim)
	}
}
