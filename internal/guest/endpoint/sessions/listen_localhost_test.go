package sessions

import (
	"context"
	"net"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/tcp/serving"
	"github.com/ovnd/ovnd/netstack/proxy"
)

func portOf(at net.Addr) string { return strconv.Itoa(int(serving.AddrPort(at).Port())) }

func hasIPv6() bool {
	probe, err := net.Listen("tcp", "[::1]:0")
	return err == nil && probe.Close() == nil
}

func loopbackHosts() []string {
	if hasIPv6() {
		return []string{"127.0.0.1", "::1"}
	}
	return []string{"127.0.0.1"}
}

// otherProgram listens on a free port of host, and returns the port.
func otherProgram(t *testing.T, network, host string) string {
	t.Helper()
	ln, err := net.Listen(network, net.JoinHostPort(host, "0"))
	if err != nil {
		t.Skip(err)
	}
	t.Cleanup(func() { _ = ln.Close() })
	return portOf(ln.Addr())
}

func TestListenOnLocalhost(t *testing.T) {
	ln, err := listenLocal("localhost:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	for _, host := range loopbackHosts() {
		client, err := net.Dial("tcp", net.JoinHostPort(host, portOf(ln.Addr())))
		if err != nil {
			t.Fatal(err)
		}
		defer client.Close()
		c, err := ln.Accept()
		if _, plain := c.(*net.TCPConn); err != nil || !plain {
			t.Fatalf("%s: %T, %v", host, c, err)
		}
		_ = c.Close()
	}
	_ = ln.Close()
	if _, err := ln.Accept(); err == nil || !strings.HasPrefix(ln.Addr().String(), "127.0.0.1:") {
		t.Errorf("the closed listener on %s: %v", ln.Addr(), err)
	}
}

func TestForwardUDPOnLocalhost(t *testing.T) {
	dialed := make(chan struct{}, 2)
	f := &proxy.Forward{Dial: func(context.Context) (net.Conn, error) {
		dialed <- struct{}{}
		return nil, net.ErrClosed
	}}
	at, serve, err := listenForward(f, "udp", "localhost:0")
	if err != nil {
		t.Fatal(err)
	}
	ended := make(chan error)
	go func() { ended <- serve(t.Context()) }()
	t.Cleanup(func() { <-ended })
	for _, host := range loopbackHosts() {
		client, err := net.Dial("udp", net.JoinHostPort(host, portOf(at)))
		if err != nil {
			t.Fatal(err)
		}
		defer client.Close()
		_, _ = client.Write([]byte("x"))
		select {
		case <-dialed:
		case <-time.After(time.Minute):
			t.Fatalf("a datagram to %s is not forwarded", host)
		}
	}
}

// Clients of localhost would reach either program, by the order of their resolver's answers.
func TestLocalhostIsNotShared(t *testing.T) {
	for _, host := range []string{"127.0.0.1", "::1"} {
		taken := net.JoinHostPort(host, otherProgram(t, "tcp", host))
		_, port, _ := net.SplitHostPort(taken)
		if _, err := listenLocal("localhost:" + port); err == nil || !strings.Contains(err.Error(), ":"+port) {
			t.Errorf("beside %s: %v", taken, err)
		}
	}
}

func TestListenerHidesNoOther(t *testing.T) {
	for _, tc := range []struct{ network, other, own string }{
		{"tcp4", "0.0.0.0", "127.0.0.1"}, {"tcp4", "0.0.0.0", "localhost"}, {"tcp", "::", "127.0.0.1"}, {"tcp6", "::", "localhost"},
	} {
		if tc.other == "::" && !hasIPv6() {
			continue
		}
		if ln, err := listenLocal(tc.own + ":" + otherProgram(t, tc.network, tc.other)); err == nil {
			_ = ln.Close()
			t.Errorf("%+v: it listens", tc)
		}
	}
	other, err := net.ListenUDP("udp4", nil)
	if err != nil {
		t.Fatal(err)
	}
	defer other.Close()
	if _, err := listenUDP("localhost:" + portOf(other.LocalAddr())); err == nil || !strings.Contains(err.Error(), "choose another") {
		t.Errorf("UDP: %v", err)
	}
}
