package netstack

import (
	"errors"
	"io"
	"net"
	"net/netip"
	"testing"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip/adapters/gonet"

	"github.com/ovnd/ovnd/netstack/stacklink"
)

// TestBalancerListen: a port of the balancer's own address serves the network, and ends
// with the balancer or before.
func TestBalancerListen(t *testing.T) {
	l := newLAN(t)
	client := l.addHost("10.10.0.20")
	l.publish()
	ln, err := l.b.Listen("tcp", 5000)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := l.b.Listen("tcp", 5000); err == nil {
		t.Error("Listen succeeded twice for the same port")
	}
	go func() {
		for {
			c, err := ln.Accept()
			if err != nil {
				return
			}
			_, _ = io.Copy(c, c)
			c.Close()
		}
	}()
	c, err := gonet.DialTCP(client.Stack, stacklink.ToFull(netip.AddrPortFrom(lbAddr.Addr(), 5000)), client.protocol())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	_ = c.SetDeadline(time.Now().Add(testTimeout))
	request(t, c, "hello")
	if err := ln.Close(); err != nil {
		t.Error(err)
	}
	if _, err := ln.Accept(); !errors.Is(err, net.ErrClosed) {
		t.Errorf("Accept after Close: %v, want net.ErrClosed", err)
	}
	// This one is closed by the balancer: otherwise a goroutine would be left at
	// the end of the test.
	if _, err := l.b.Listen("tcp", 5001); err != nil {
		t.Error(err)
	}
}

// gVisor forgets the peer of a connection that was reset. Servers rely on its address.
func TestAcceptedConnectionKeepsItsAddress(t *testing.T) {
	l := newLAN(t)
	client := l.addHost("10.10.0.20")
	l.publish()
	ln, err := l.b.Listen("tcp", 5000)
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	c, err := gonet.DialTCP(client.Stack, stacklink.ToFull(netip.AddrPortFrom(lbAddr.Addr(), 5000)), client.protocol())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	want := c.LocalAddr().String()
	server, err := ln.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()
	for _, ep := range client.RegisteredEndpoints() {
		ep.Abort()
	}
	_ = server.SetDeadline(time.Now().Add(testTimeout))
	if _, err := server.Read(make([]byte, 1)); err == nil {
		t.Fatal("no reset")
	}
	if got := server.RemoteAddr(); got == nil || got.String() != want {
		t.Errorf("the peer is %v, want %s", got, want)
	}
}
