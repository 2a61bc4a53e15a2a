package endpoint_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/url"
	"strings"
	"testing"

	"github.com/miekg/dns"
	socks "golang.org/x/net/proxy"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/discovery/resolver"
	"github.com/ovnd/ovnd/internal/guest/endpoint"
	"github.com/ovnd/ovnd/internal/guest/endpoint/sessions"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// order is the client's networks. It is not the order of their names.
var order = []string{"staging", "prod"}

// meanings says which task each name leads to, or "" for none. Every way to a service has to agree.
var meanings = map[string]string{
	"db":               "staging_db.1", // both networks have it
	"DB":               "staging_db.1",
	"db.":              "staging_db.1",
	"db.staging":       "staging_db.1",
	"db.prod":          "prod_db.1",
	"db.PROD.":         "prod_db.1",
	"prod_db":          "prod_db.1", // only the second network has it
	"tasks.db":         "staging_db.1",
	"tasks.db.prod":    "prod_db.1",
	"members.db":       "staging_db.1",
	"staging_db.1.abc": "staging_db.1",
	"queue":            "queue.1", // dnsrr
	"api.example":      "queue.1", // an alias with a dot
	"cache":            "",        // the first network has it, without tasks
	"tasks.cache":      "",
	"cache.staging":    "",
	"cache.prod":       "prod_cache.1",
	"prod_db.staging":  "",
	"vault":            "", // on a network that the client does not have
	"vault.hidden":     "",
	"localhost":        "", // never a service
	"nowhere":          "",
}

func namedWorld(t *testing.T) *world {
	w := newWorld(t, "prod", "staging", "hidden")
	w.service("staging", "staging_db", true, "db").start()
	w.service("prod", "prod_db", true, "db").start()
	w.service("staging", "staging_cache", true, "cache")
	w.service("prod", "prod_cache", true, "cache").start()
	w.service("prod", "queue", false, "api.example").start()
	w.service("staging", "localhost", true).start()
	w.service("hidden", "vault", true).start()
	return w
}

func TestNamesWithPortableStacks(t *testing.T) {
	t.Parallel()
	w := namedWorld(t)
	checkMeanings(t, w, w.stacks().Select(order))
}

// A way returns the name of the task that a name leads to.
type way func(name string) (string, error)

func checkMeanings(t *testing.T, w *world, networks endpoint.Networks) {
	c := newClient(t, w, networks)
	for what, reach := range map[string]way{
		"Dial": c.dial, "Dial with UDP": c.dialUDP, "Resolver": c.resolve, "DNS of sandboxes": c.sandboxDNS(),
		"SOCKS5": c.socks, "HTTP CONNECT": c.httpConnect, "forward": c.forward, "nc": c.connect, "ping": c.ping,
	} {
		for name, want := range meanings {
			if got, err := reach(name); got != want || (err == nil) != (want != "") {
				t.Errorf("%s: %s leads to %q (%v), want %q", what, name, got, err, want)
			}
		}
	}
}

// A client has all ways to a service.
type client struct {
	t     *testing.T
	w     *world
	hub   *sessions.Hub
	e     *endpoint.Endpoint
	proxy *url.URL
}

// sessionNetworks implements [sessions.Networks].
type sessionNetworks struct{ endpoint.Networks }

func (sessionNetworks) Attach(context.Context) error { return nil }
func (sessionNetworks) Names() []string              { return order }
func (sessionNetworks) Close()                       {}

func newClient(t *testing.T, w *world, networks endpoint.Networks) *client {
	hub := sessions.New(sessions.Config{
		Secret: "secret", Log: slog.New(slog.DiscardHandler), Names: resolver.New(resolver.Config{Store: w.store}),
		Networks: func([]string) sessions.Networks { return sessionNetworks{networks} },
	})
	t.Cleanup(hub.Close)
	opened, _, err := hub.OpenProxy(t.Context(), types.ProxyRequest{Listen: "127.0.0.1:0", AllUsers: true})
	if err != nil {
		t.Fatal(err)
	}
	return &client{t: t, w: w, hub: hub, e: hub.Endpoint(networks), proxy: &url.URL{Scheme: "socks5h", Host: opened.Listen}}
}

func (c *client) dial(name string) (string, error) {
	return askOnce(c.e.DialContext(c.t.Context(), "tcp", name+":80"))
}

func (c *client) dialUDP(name string) (string, error) {
	return askOnce(c.e.DialContext(c.t.Context(), "udp", name+":80"))
}

func (c *client) resolve(name string) (string, error) {
	if name == "localhost" {
		return "", errors.New("package net answers from the hosts file")
	}
	addrs, err := c.e.Resolver().LookupNetIP(c.t.Context(), "ip4", strings.TrimSuffix(name, ".")+".")
	if err != nil {
		return "", err
	}
	return c.dial(addrs[0].String())
}

func (c *client) sandboxDNS() way {
	udp := must(net.ListenUDP("udp4", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)}))
	tcp := must(net.ListenTCP("tcp4", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)}))
	go c.e.Names.Serve(c.t.Context(), resolver.Scope{Networks: order}, udp, tcp)
	return func(name string) (string, error) {
		reply, _, err := (&dns.Client{Timeout: patience}).Exchange(new(dns.Msg).SetQuestion(dns.Fqdn(name), dns.TypeA), udp.LocalAddr().String())
		if err != nil || len(reply.Answer) == 0 {
			return "", fmt.Errorf("no address: %v", err)
		}
		return c.dial(reply.Answer[0].(*dns.A).A.String())
	}
}

func (c *client) socks(name string) (string, error) {
	return askOnce(must(socks.FromURL(c.proxy, socks.Direct)).Dial("tcp", name+":80"))
}

func (c *client) httpConnect(name string) (string, error) {
	conn := must(net.Dial("tcp", c.proxy.Host))
	defer conn.Close()
	fmt.Fprintf(conn, "CONNECT %s:80 HTTP/1.1\r\nHost: %[1]s:80\r\n\r\n", name)
	lines := bufio.NewScanner(conn)
	if !lines.Scan() || !strings.Contains(lines.Text(), " 200 ") {
		return "", errors.New(lines.Text())
	}
	for lines.Scan() && lines.Text() != "" {
		continue
	}
	lines.Scan()
	return lines.Text(), lines.Err()
}

func (c *client) forward(name string) (string, error) {
	opened, session, err := c.hub.OpenForward(c.t.Context(), types.ForwardRequest{Listen: "127.0.0.1:0", Target: name + ":80", AllUsers: true})
	if err != nil {
		return "", err
	}
	defer session.Close()
	return askOnce(net.Dial("tcp", opened.Listen))
}

func (c *client) connect(name string) (string, error) {
	carry, err := c.hub.Connect(c.t.Context(), types.ConnectRequest{Target: name + ":80"})
	if err != nil {
		return "", err
	}
	near, far := net.Pipe()
	go carry(far)
	return askOnce(near, nil)
}

func (c *client) ping(name string) (string, error) {
	describe := func(context.Context, *directory.Snapshot, *directory.Endpoint) types.PingEndpoint {
		return types.PingEndpoint{}
	}
	result, err := c.hub.Ping(c.t.Context(), c.e.Networks, name, mtu, describe)
	if err != nil {
		return "", err
	}
	return strings.TrimSuffix(result.Endpoints[0].Name, ".abc"), nil
}
