package netstack

import (
	"io"
	"log/slog"
	"net"
	"net/netip"
	"sync"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/netutil/drops"
	"github.com/ovnd/ovnd/internal/packet/firewall"
)

// oneClient are rules that allow one address.
type oneClient struct {
	mu      sync.Mutex
	client  netip.Addr
	changed chan struct{}
}

func (*oneClient) ProxyHeader(_ string, _, _ netip.AddrPort) []byte { return nil }

func (r *oneClient) DecidePublished(_ string, q firewall.Query) firewall.Verdict {
	r.mu.Lock()
	defer r.mu.Unlock()
	if q.Remote.Addr().Unmap() == r.client {
		return firewall.Allow
	}
	return firewall.Deny
}

func (r *oneClient) NextChange() <-chan struct{} {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.changed
}

func (r *oneClient) set(client netip.Addr) {
	r.mu.Lock()
	defer r.mu.Unlock()
	close(r.changed)
	r.client, r.changed = client, make(chan struct{})
}

// Rules refuse new clients of a published port and end open flows, and the node counts that.
func TestRulesAtPublishedPort(t *testing.T) {
	l := newLAN(t)
	h := l.addBackend("10.10.0.11")
	serveTCP(t, h, 80, func(c net.Conn) { io.Copy(c, c) })
	serveUDP(t, h, 53, named(h))
	rules, counted := &oneClient{client: loopback, changed: make(chan struct{})}, new(Drops)
	i := NewIngress(IngressConfig{Addrs: []netip.Addr{loopback}, Balancer: l.b, Log: slog.New(slog.DiscardHandler), Rules: rules, Drops: counted})
	run(t, i.Run)
	port := freePort(t)
	l.publishAt(port)
	i.Update(l.publish())
	for network, want := range map[string]string{"tcp4": "a", "udp4": "11 a"} {
		rules.set(loopback)
		c, err := net.Dial(network, netip.AddrPortFrom(loopback, port).String())
		if err != nil {
			t.Fatal(err)
		}
		if got := exchange(t, c, []byte("a"), testTimeout); got != want {
			t.Fatalf("%s: an allowed client gets %q", network, got)
		}
		before := counted.Count(drops.PublishedDenied)
		rules.set(netip.Addr{})
		for end := time.Now().Add(testTimeout); exchange(t, c, []byte("a"), 100*time.Millisecond) == want || counted.Count(drops.PublishedDenied) == before; {
			if time.Now().After(end) {
				t.Fatalf("%s: the flow goes on, or no denial is counted", network)
			}
			if network == "tcp4" {
				if got, _ := askHost(t, port); got != "" {
					t.Fatalf("a forbidden client gets %q", got)
				}
			}
		}
		c.Close()
	}
}
