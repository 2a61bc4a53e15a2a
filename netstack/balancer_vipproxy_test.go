package netstack

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/adapters/gonet"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/netstack/stacklink"
)

// serveTCP passes each connection to a port of h to handle.
func serveTCP(t testing.TB, h *host, port uint16, handle func(net.Conn)) io.Closer {
	t.Helper()
	l, err := gonet.ListenTCP(h.Stack, h.full(port), h.protocol())
	if err != nil {
		t.Fatal(err)
	}
	var work sync.WaitGroup
	work.Go(func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			work.Go(func() {
				defer c.Close()
				handle(c)
			})
		}
	})
	t.Cleanup(func() {
		l.Close()
		// Close the connections, because a full queue may have dropped the packet
		// that ends one, and nothing waits for it.
		for _, ep := range h.RegisteredEndpoints() {
			ep.Abort()
		}
		h.Close()
		work.Wait()
	})
	return l
}

// nameOf returns a handler that answers with the host's address.
func nameOf(h *host) func(net.Conn) {
	return func(c net.Conn) { io.WriteString(c, h.addr.String()) }
}

// dialVIP connects h to a port of the VIP.
func dialVIP(t testing.TB, h *host, port uint16) (*gonet.TCPConn, error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	c, err := gonet.DialContextTCP(ctx, h.Stack, tcpip.FullAddress{Addr: stacklink.ToAddr(vipA), Port: port}, h.protocol())
	if err == nil {
		c.SetDeadline(time.Now().Add(testTimeout))
	}
	return c, err
}

// ask connects to the VIP and returns the answer.
func ask(t testing.TB, h *host, port uint16) string {
	t.Helper()
	c, err := dialVIP(t, h, port)
	if err != nil {
		t.Fatalf("VIP: %v", err)
	}
	defer c.Close()
	name, err := io.ReadAll(c)
	if err != nil {
		t.Fatalf("VIP: %v", err)
	}
	return string(name)
}

func TestVIPTakesTurns(t *testing.T) {
	l := newLAN(t)
	for _, addr := range []string{"10.10.0.11", "10.10.0.12", "10.10.0.13"} {
		h := l.addBackend(addr)
		serveTCP(t, h, 80, nameOf(h))
	}
	client := l.addHost("10.10.0.20")
	l.publish()
	got := make(map[string]int)
	for range 30 {
		got[ask(t, client, 80)]++
	}
	if want := map[string]int{"10.10.0.11": 10, "10.10.0.12": 10, "10.10.0.13": 10}; !maps.Equal(got, want) {
		t.Errorf("connections by backend %v, want %v", got, want)
	}
	eventually.Within(testTimeout).True(t, "no connection is open", func() bool { return l.b.Stats().Active == 0 })
	if st := l.b.Stats(); st.Connections != 30 || st.NoBackend != 0 || st.Handshakes != 0 {
		t.Errorf("balancer counters %+v, want 30 connections", st)
	}
}

// TestVIPUnderLoad: turns are exact when many clients connect at once. When a
// backend closes its port, only connections that it has not accepted are affected.
func TestVIPUnderLoad(t *testing.T) {
	l := newLAN(t)
	addrs := []string{"10.10.0.11", "10.10.0.12", "10.10.0.13"}
	var doomed io.Closer
	for i, addr := range addrs {
		h := l.addBackend(addr)
		c := serveTCP(t, h, 80, nameOf(h))
		if i == 0 {
			doomed = c
		}
	}
	client := l.addHost("10.10.0.20")
	l.publish()
	const requests = 15
	load := func(timeout time.Duration) (got map[string]int, broken int) {
		got = make(map[string]int)
		var mu sync.Mutex
		var all sync.WaitGroup
		for range 24 {
			all.Go(func() {
				for range requests {
					c, err := dialVIP(t, client, 80)
					reset := err != nil && strings.HasSuffix(err.Error(), (&tcpip.ErrConnectionReset{}).String())
					if err != nil && !reset {
						t.Errorf("VIP: %v", err)
						return
					}
					var name []byte
					if err == nil {
						c.SetReadDeadline(time.Now().Add(timeout))
						name, err = io.ReadAll(c)
						c.Close()
					}
					mu.Lock()
					if got[string(name)]++; err != nil {
						broken++
					}
					mu.Unlock()
				}
			})
		}
		all.Wait()
		return got, broken
	}
	// On a busy machine a slow handshake costs its backend a turn. The load then runs again.
	eventually.Within(testTimeout).NoError(t, "each backend gets the same number of connections", func() error {
		got, broken := load(testTimeout)
		if broken > 0 {
			t.Fatalf("%d connections failed, want none", broken)
		}
		if slices.ContainsFunc(addrs, func(addr string) bool { return got[addr] != 24*requests/3 }) {
			return fmt.Errorf("they get %v", got)
		}
		return nil
	})
	time.AfterFunc(20*time.Millisecond, func() { doomed.Close() })
	// Connections that wait to be accepted are lost, at most one for each client. Their
	// reset may arrive during the handshake; of some, gVisor's listener sends none.
	if _, broken := load(3 * time.Second); broken > 24 {
		t.Errorf("%d connections failed, want 24 at most", broken)
	}
}

// TestVIPCarries: data is transferred in both directions at once. The client closes
// its direction first.
func TestVIPCarries(t *testing.T) {
	const size = 16 << 20
	l := newLAN(t)
	h := l.addBackend("10.10.0.11")
	serveTCP(t, h, 80, func(c net.Conn) { // echo, then half-close by Close
		if _, err := io.Copy(c, c); err != nil {
			t.Errorf("echo: %v", err)
		}
	})
	client := l.addHost("10.10.0.20")
	l.publish()
	c, err := dialVIP(t, client, 80)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	c.SetDeadline(time.Now().Add(testTimeout))
	sent := sha256.New()
	go func() {
		if _, err := io.CopyN(io.MultiWriter(c, sent), rand.NewChaCha8([32]byte{1}), size); err != nil {
			t.Errorf("send: %v", err)
		}
		c.CloseWrite()
	}()
	got := sha256.New()
	n, err := io.Copy(got, c)
	if err != nil || n != size {
		t.Fatalf("received %d bytes: %v", n, err)
	}
	if string(got.Sum(nil)) != string(sent.Sum(nil)) {
		t.Error("received data differs from that sent")
	}
}

func TestVIPRefuses(t *testing.T) {
	l := newLAN(t)
	l.addBackend("10.10.0.11") // no server listens there
	client := l.addHost("10.10.0.20")
	l.publish()
	if c, err := dialVIP(t, client, 80); err == nil {
		c.Close()
		t.Fatal("connected to a port without a server")
	} else if errors.Is(err, context.DeadlineExceeded) {
		t.Fatalf("not refused but silent: %v", err)
	}
	if st := l.b.Stats(); st.NoBackend != 1 || st.Services[0].Backends[0].Failures != 1 {
		t.Errorf("stats %+v", st)
	}
}
