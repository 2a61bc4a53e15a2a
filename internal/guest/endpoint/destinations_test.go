package endpoint_test

import (
	"context"
	"log/slog"
	"net"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/apiserver/apicore"
	"github.com/ovnd/ovnd/internal/guest/endpoint/sessions"
	"github.com/ovnd/ovnd/internal/model/directory"
)

const bothHaveDB = "db is on several networks, and means db.staging here: write that or db.prod to choose"

// withCompany returns a client on staging and prod whose machine resolves some names to 192.0.2.1. A
// server that greets with "company" stands for all addresses outside. Such tests are not parallel: they
// replace the default resolver.
func withCompany(t *testing.T, w *world, names ...string) *client {
	server := &dns.Server{PacketConn: must(net.ListenPacket("udp", "127.0.0.1:0"))}
	server.Handler = dns.HandlerFunc(func(w dns.ResponseWriter, q *dns.Msg) {
		reply := new(dns.Msg).SetRcode(q, dns.RcodeNameError)
		if name := q.Question[0].Name; slices.Contains(names, strings.TrimSuffix(name, ".")) {
			reply.Rcode, reply.RecursionAvailable = dns.RcodeSuccess, true
			reply.Answer = []dns.RR{must(dns.NewRR(name + " A 192.0.2.1"))}
		}
		_ = w.WriteMsg(reply)
	})
	go server.ActivateAndServe()
	machine := net.DefaultResolver
	net.DefaultResolver = &net.Resolver{PreferGo: true, Dial: func(context.Context, string, string) (net.Conn, error) {
		return net.Dial("udp", server.PacketConn.LocalAddr().String())
	}}
	company := must(net.Listen("tcp", "127.0.0.1:0"))
	go greet(company, "company")
	stacks := w.stacks()
	networks := stacks.Select(order)
	hub := sessions.New(sessions.Config{
		Log: slog.New(slog.DiscardHandler), Names: stacks.Names(),
		Networks: func([]string) sessions.Networks { return sessionNetworks{networks} },
		Egress: func(string, netip.AddrPort) (netip.AddrPort, bool) {
			return netip.MustParseAddrPort(company.Addr().String()), true
		},
	})
	t.Cleanup(func() {
		hub.Close()
		company.Close()
		server.PacketConn.Close()
		net.DefaultResolver = machine
	})
	return &client{t: t, w: w, hub: hub, e: hub.Endpoint(networks)}
}

func (c *client) openForward(target string) (types.ProxySession, apicore.ProxySession) {
	c.t.Helper()
	opened, session, err := c.hub.OpenForward(c.t.Context(), types.ForwardRequest{Listen: "127.0.0.1:0", Target: target, AllUsers: true})
	if err != nil {
		c.t.Fatal(err)
	}
	return opened, session
}

func wantNotice(t *testing.T, s apicore.ProxySession, want string) {
	t.Helper()
	select {
	case got := <-s.Notices():
		if !strings.Contains(got, want) {
			t.Errorf("notice %q, want %q", got, want)
		}
	case <-time.After(patience):
		t.Errorf("no notice, want %q", want)
	}
}

func TestForwardGoesWhereItSays(t *testing.T) {
	w := newWorld(t, "prod", "staging")
	staging := w.service("staging", "staging_db", true, "db").start()
	w.service("prod", "prod_db", true, "db").start()
	c := withCompany(t, w, "db", "dbs")

	db, session := c.openForward("db:80")
	if got, _ := askOnce(net.Dial("tcp", db.Listen)); got != "staging_db.1" || !slices.Equal(db.Networks, []string{"staging"}) {
		t.Errorf("db leads to %q, and is said to be on %v", got, db.Networks)
	}
	w.change("staging", func(n *network) {
		n.endpoints.Delete(staging.addr)
		n.base.ServiceNames = nil
	})
	typo, late := c.openForward("dbs:80")
	for _, f := range []types.ProxySession{db, typo} {
		if got, err := askOnce(net.Dial("tcp", f.Listen)); err == nil {
			t.Fatalf("a forward to a name that does not exist leads to %s", got)
		}
	}
	if got, err := c.connect("dbs"); err == nil {
		t.Errorf("nc to a name that does not exist leads to %s", got)
	}
	wantNotice(t, session, bothHaveDB)
	wantNotice(t, late, "warning: dbs:80: no such name on network staging, prod")
	w.service("prod", "dbs", true).start()
	if got, err := askOnce(net.Dial("tcp", typo.Listen)); got != "dbs.1" {
		t.Errorf("a service that was created later: %q, %v", got, err)
	}

	outside, _ := c.openForward("192.0.2.1:80")
	if got, err := askOnce(net.Dial("tcp", outside.Listen)); got != "company" || !outside.Outside {
		t.Errorf("an address outside leads to %q (%v), as %+v", got, err, outside)
	}
}

func TestProxyPrefersOutsideToGuests(t *testing.T) {
	w := newWorld(t, "prod", "staging")
	guest := w.service("staging", "program", false).start()
	w.change("staging", func(n *network) {
		n.endpoints.Set(&directory.Endpoint{Name: "carol.a.guest", Addr: guest.addr, TaskAliases: []string{"api", "buildhost"}})
	})
	c := withCompany(t, w, "buildhost")
	for name, want := range map[string]string{"api": "program.1", "buildhost": "company", "buildhost.staging": "program.1"} {
		if got, err := c.dial(name); got != want {
			t.Errorf("%s leads to %q (%v), want %s", name, got, err, want)
		}
	}
}

func TestWarnsOfNameOnSeveralNetworks(t *testing.T) {
	t.Parallel()
	w := namedWorld(t)
	w.service("staging", "shared", true).start()
	w.service("prod", "shared", true).start()
	c := newClient(t, w, w.stacks().Select(order))
	opened, session, err := c.hub.OpenProxy(t.Context(), types.ProxyRequest{Listen: "127.0.0.1:0", AllUsers: true})
	if err != nil {
		t.Fatal(err)
	}
	c.proxy = &url.URL{Scheme: "socks5h", Host: opened.Listen}
	for _, name := range []string{"shared", "db.prod", "prod_db", "db", "db"} {
		must(c.socks(name))
	}
	wantNotice(t, session, bothHaveDB)
	if n := len(session.Notices()); n > 0 {
		t.Errorf("%d more notices, want one for each name", n)
	}
	describe := func(context.Context, *directory.Snapshot, *directory.Endpoint) types.PingEndpoint {
		return types.PingEndpoint{}
	}
	if got := must(c.hub.Ping(t.Context(), c.e.Networks, "db", mtu, describe)).Warnings; !slices.Equal(got, []string{bothHaveDB}) {
		t.Errorf("ping warns %q", got)
	}
}
