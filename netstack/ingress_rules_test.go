package netstack

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ovnd/ovnd/dataplane/drops"
	"github.com/ovnd/ovnd/internal/flow/firewall"
	"github.com/ovnd/ovnd/internal/flow/flowlog"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/tcp/clientaddr"
)

// oneClient are rules that allow one address.
type oneClient struct {
	firewall.PublishedRules // for its deprecated method

	mu      sync.Mutex
	client  netip.Addr
	changed chan struct{}
}

func (*oneClient) HeaderFor(_ clientaddr.Backend, _, _ netip.AddrPort) []byte { return nil }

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
	rules, counted := &oneClient{client: loopback, changed: make(chan struct{})}, new(drops.Counters)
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

type withHeader struct{ *oneClient }

func (withHeader) HeaderFor(to clientaddr.Backend, _, _ netip.AddrPort) []byte {
	return []byte(to.ServiceID + " ")
}

func TestPublishedPortsInFlowLog(t *testing.T) {
	l, flows, port := newLAN(t), flowlog.New(t.TempDir(), 0), freePort(t)
	h := l.addBackend("10.10.0.11")
	serveTCP(t, h, 80, echo)
	serveUDP(t, h, 53, named(h))
	rules := withHeader{&oneClient{client: loopback, changed: make(chan struct{})}}
	i := NewIngress(IngressConfig{Addrs: []netip.Addr{loopback}, Balancer: l.b, Node: "n1", Rules: rules, Flows: flows})
	stop := run(t, i.Run)
	must(i.Reserve(published(port)))
	askHost(t, port)
	l.publishAt(port)
	i.Update(l.publish())
	c := dialPort(t, "tcp", port)
	prints(t, "the server gets", "id-web hello", request(t, c, "hello"))
	request(t, dialPort(t, "udp", port), "hello")
	rules.set(netip.Addr{})
	wantError(t, readError(c), "reset")
	askHost(t, port)
	task, _ := forwardTo(t, directory.UDP, echoUDPServer(t), func(c *PortForwardConfig) {
		c.Port.Target, c.Flows, c.Task = 7, flows, func() flowlog.Party { return flowlog.Party{Name: "task"} }
	})
	request(t, dialPort(t, "udp", task), "hello")
	stop()
	wantNoPorts(t, i.cfg.HostPorts)
	want := fmt.Sprintf("[n1:%d %v 0 task:7 ok 12 web:53 ok 15 web:80 denied 0 web:80 ok 19]", port, flowlog.VerdictOf(errNoBackend))
	awaitText(t, "flows", want, func() any { return strings.ReplaceAll(fmt.Sprint(loggedFlows(flows)), "127.0.0.1>", "") })
}

// lateRules know only the client that they allow.
type lateRules struct{ *oneClient }

func (r lateRules) DecidePublished(id string, q firewall.Query) firewall.Verdict {
	if r.oneClient.DecidePublished(id, q) == firewall.Allow {
		return firewall.Allow
	}
	return firewall.Unknown
}

func TestClientWaitsForRules(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rules := lateRules{&oneClient{changed: make(chan struct{})}}
		c := hostPortConfig{rules: rules}
		try := func(ctx context.Context, client netip.Addr, want string) {
			began := time.Now()
			defer time.AfterFunc(100*time.Millisecond, func() { rules.set(client) }).Stop()
			prints(t, client.String(), want, c.allows(ctx, "web", c.query(netip.AddrPortFrom(client, 1), 80)), time.Since(began))
		}
		try(noWait, loopback, "false 0s")
		try(t.Context(), loopback, "true 100ms")
		try(t.Context(), clientaddr.GatewayAddr, "false 900ms") // a task is no client on loopback
	})
}

func TestClientIsResetWithoutProxyHeader(t *testing.T) {
	cfg := echoForward(t, directory.Port{}, nil)
	cfg.Rules, cfg.ServiceID = withHeader{&oneClient{client: loopback}}, "web"
	cfg.Dial = func(context.Context, string) (net.Conn, error) {
		near, far := net.Pipe()
		return near, far.Close()
	}
	f := must(NewPortForward(cfg))
	stop := sync.OnceFunc(f.Start())
	askHost(t, f.Number())
	for range 2 { // the second client was accepted during the shutdown
		near, far := hostPairOf(t)
		f.open.serve(far)
		wantError(t, readError(near), "reset")
		stop()
	}
	prints(t, "slots in use", "0", len(f.open.slots))
}
