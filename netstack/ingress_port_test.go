package netstack

import (
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// Connections of ListenTCP inherit that silent peers are probed.
func TestListenTCP(t *testing.T) {
	l, err := ListenTCP("tcp4", netip.AddrPortFrom(loopback, 0))
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	client, err := net.Dial("tcp4", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	c, err := l.AcceptTCP()
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	raw, err := c.SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	err = raw.Control(func(fd uintptr) {
		on, onErr := unix.GetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_KEEPALIVE)
		idle, idleErr := unix.GetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_KEEPIDLE)
		if want := int(keepAliveIdle.Seconds()); on != 1 || idle != want || onErr != nil || idleErr != nil {
			t.Errorf("probed: %d, after %d s (%v, %v), want 1 and %d", on, idle, onErr, idleErr, want)
		}
	})
	if err != nil {
		t.Fatal(err)
	}
}

// When a task in host mode ends, a slow client still gets a download that is complete. One that is not ends with a
// reset, also after the client's half-close.
func TestPortForwardEndsWithTask(t *testing.T) {
	servers := make(chan *net.TCPConn, 1)
	f, err := NewPortForward(PortForwardConfig{
		Addrs: []netip.Addr{loopback}, Port: directory.Port{Protocol: directory.TCP, Target: 80},
		Dial: func(context.Context, string) (net.Conn, error) {
			far, server := hostPairOf(t)
			servers <- server
			return far, nil
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	stop := f.Start()
	open := func() (client, server *net.TCPConn) {
		client, err := net.DialTCP("tcp", nil, net.TCPAddrFromAddrPort(netip.AddrPortFrom(loopback, f.Number())))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { client.Close() })
		client.SetDeadline(time.Now().Add(testTimeout))
		client.CloseWrite()
		server = <-servers
		io.ReadAll(server)
		return client, server
	}
	unfinished, _ := open()
	slow, server := open()

	// The server writes in steps until the proxy has data left to read, and no more.
	f.open.mu.Lock()
	far := f.open.conns[clientAt(f.open, slow)].(*net.TCPConn)
	f.open.mu.Unlock()
	sent := 0
	for !staysUnread(far) {
		n, _ := server.Write(make([]byte, 32<<10))
		sent += n
	}
	server.Close()
	eventually.Within(testTimeout).True(t, "the FIN has arrived", func() bool { return serverHasEnded(far) })

	stop()
	if _, err := io.ReadAll(unfinished); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("the unfinished download ends with %v, want a reset", err)
	}
	if got, err := io.ReadAll(slow); len(got) != sent || err != nil {
		t.Errorf("the slow client got %d of %d bytes, and %v", len(got), sent, err)
	}
}

// clientAt returns the port's end of a client's connection. The caller holds the port's mutex.
func clientAt(h *hostPort, client net.Conn) net.Conn {
	for c := range h.conns {
		if c.RemoteAddr().String() == client.LocalAddr().String() {
			return c
		}
	}
	return nil
}

// staysUnread reports whether c has data that nobody reads for a moment.
func staysUnread(c *net.TCPConn) bool {
	raw, _ := c.SyscallConn()
	for range 100 {
		var n int
		raw.Control(func(fd uintptr) { n, _ = pendingBytes(int(fd)) })
		if n == 0 {
			return false
		}
		time.Sleep(time.Millisecond)
	}
	return true
}
