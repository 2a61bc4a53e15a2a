package netstack

import (
	"errors"
	"net"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/netutil/splice"
	"github.com/ovnd/ovnd/internal/util/budget"
)

// overdrawBudget fills the budget for buffers until the returned function is called.
func overdrawBudget() (release func()) {
	budget.SetAvailable(256 << 20)
	var hog splice.CopyBuffer
	hog.Init()
	hog.Update()
	hog.Hold(1 << 30)
	hog.Buffer.Close() // charges the data
	return func() {
		hog.Close()
		budget.SetAvailable(0)
	}
}

// In each kind of proxy, and from either end, a request waits while memory is short, and passes afterwards.
func TestRequestWaitsForMemory(t *testing.T) {
	accepted := make(chan net.Conn)
	keep := func(t *testing.T, c net.Conn) {
		defer c.Close()
		accepted <- c
		<-t.Context().Done()
	}
	for name, dial := range map[string]func(*testing.T) (net.Conn, error){
		"two sockets": func(t *testing.T) (net.Conn, error) {
			client, near := hostPairOf(t)
			far, server := hostPairOf(t)
			go Splice(near, far)
			go keep(t, server)
			return client, nil
		},
		"endpoint and socket": func(t *testing.T) (net.Conn, error) {
			return newOutlet(t, EgressConfig{HostLoopback: true}).dial(serve(t, func(c *net.TCPConn) { keep(t, c) }))
		},
		"with an allowlist": func(t *testing.T) (net.Conn, error) {
			o, limit := newLimitedOutlet(t)
			server := serve(t, func(c *net.TCPConn) { keep(t, c) })
			limit("%s, a.test:%d", server, server.Port())
			return o.dial(server)
		},
		"two endpoints": func(t *testing.T) (net.Conn, error) {
			l := newLAN(t)
			serveTCP(t, l.addBackend("10.10.0.11"), 80, func(c net.Conn) { keep(t, c) })
			client := l.addHost("10.10.0.20")
			l.publish()
			return dialVIP(t, client, 80)
		},
	} {
		for first, speaker := range []string{"client", "server"} {
			t.Run(name+", "+speaker+" first", func(t *testing.T) {
				client, err := dial(t)
				if err != nil {
					t.Fatal(err)
				}
				defer client.Close()
				ends := [2]net.Conn{client, <-accepted}
				checkRequestWaits(t, ends[first], ends[1-first])
			})
		}
	}
}

func checkRequestWaits(t *testing.T, from, to net.Conn) {
	t.Helper()
	got := make([]byte, 8)
	release := overdrawBudget()
	_, _ = from.Write([]byte("request"))
	_ = to.SetReadDeadline(time.Now().Add(50 * time.Millisecond))
	_, err := to.Read(got)
	release()
	if failure, ok := errors.AsType[net.Error](err); !ok || !failure.Timeout() {
		t.Fatalf("without memory the read returns %q, %v", got, err)
	}
	_ = to.SetReadDeadline(time.Now().Add(testTimeout))
	if n, err := to.Read(got); string(got[:n]) != "request" {
		t.Errorf("with memory the read returns %q, %v", got[:n], err)
	}
}
