package resolver

import (
	"context"
	"net"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"

	"github.com/ovnd/ovnd/internal/model/directory"
)

// recordsOf answers from lines of a zone file.
func recordsOf(t *testing.T, q *dns.Msg, lines ...string) *dns.Msg {
	m := new(dns.Msg).SetRcode(q, dns.RcodeNameError)
	m.RecursionAvailable = true
	for _, line := range lines {
		rr, err := dns.NewRR(line)
		if err != nil {
			t.Error(err)
		} else if h := rr.Header(); h.Name == q.Question[0].Name {
			if m.Rcode = dns.RcodeSuccess; h.Rrtype == q.Question[0].Qtype {
				m.Answer = append(m.Answer, rr)
			}
		}
	}
	return m
}

// A host in the search domain does not stand in for a service, and a service does not hide it. Each step is a
// question and its answer; steps that are joined by "+" are a millisecond apart, and others a second.
func TestClientsOwnSearch(t *testing.T) {
	const v4, v6, empty = "=NOERROR 192.0.2.1", "=NOERROR 2001:db8::1", "=NOERROR"
	for name, steps := range map[string][]string{
		"a service without tasks": {"idle.corp A" + v4, "idle A" + empty, "idle.corp A" + empty, "idle.corp A" + v4},
		"both types":              {"idle A" + empty + "+idle AAAA" + empty, "idle.corp A" + empty + "+idle.corp AAAA" + empty},
		"two programs":            {"idle A" + empty + "+idle A" + empty, "idle.corp A" + empty + "+idle.corp A" + empty, "idle.corp A" + v4},
		"IPv6 alone":              {"web AAAA" + empty, "web.corp AAAA" + empty, "web.corp AAAA" + v6},
		"on purpose":              {"web AAAA" + empty, "web.corp A" + v4 + "+web.corp AAAA" + v6},
		"on purpose, AAAA first":  {"web AAAA" + empty, "web.corp AAAA" + v6 + "+web.corp A" + v4},
		"on purpose, and earlier": {"web AAAA" + empty + "+web.corp A" + v4, "web.corp AAAA" + empty},
		"a name below a service":  {"_x.idle A=NXDOMAIN", "_x.idle.corp A" + empty},
		"two hosts":               {"nas A=NOERROR nas.corp. 192.0.2.1+nas AAAA" + empty, "nas AAAA" + empty + "+nas A=NOERROR nas.corp. 192.0.2.1", "nas AAAA" + v6},
		"much later":              {"idle A" + empty, "", "", "", "", "idle.corp A" + v4},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := searchingClient(t, "idle.corp. A 192.0.2.1", "idle.corp. AAAA 2001:db8::1", "web.corp. A 192.0.2.1", "web.corp. AAAA 2001:db8::1",
					"nas.corp. A 192.0.2.1", "nas. AAAA 2001:db8::1")
				for _, step := range steps {
					for part := range strings.SplitSeq(step, "+") {
						if part != "" {
							expectAnswer(t, c, part)
						}
						time.Sleep(time.Millisecond)
					}
					time.Sleep(time.Second)
				}
			})
		})
	}
}

// searchingClient returns a client in virtual time, with the search domain corp and a name server that has the records.
func searchingClient(t *testing.T, records ...string) *client {
	store, scope := world(), both
	publishWith(store, "id-ngx_net", func(snap *directory.Snapshot) { snap.ServiceNames = map[string]struct{}{"idle": {}} })
	server := virtualServer(func(_ string, q *dns.Msg) (*dns.Msg, time.Duration) { return recordsOf(t, q, records...), 0 })
	scope.Search, scope.Upstreams = []string{"corp"}, []netip.AddrPort{netip.AddrPortFrom(addr(outside), dnsPort)}
	scope.Route = func(to netip.AddrPort) (netip.AddrPort, DialFunc) {
		return to, func(_ context.Context, network string, _ netip.AddrPort) (net.Conn, error) {
			near, far := net.Pipe()
			go server.serve(network, far)
			return near, nil
		}
	}
	c := New(Config{Store: store}).client(scope)
	c.workers.ctx, c.workers.cancel = context.WithCancel(t.Context())
	t.Cleanup(c.workers.stop)
	return c
}

// expectAnswer sends the question of "NAME TYPE=ANSWER". It does not wait for the answer.
func expectAnswer(t *testing.T, c *client, step string) {
	asked, want, _ := strings.Cut(step, "=")
	name, qtype, _ := strings.Cut(asked, " ")
	check := func(reply *dns.Msg) {
		if got := brief(reply); got != want {
			t.Errorf("%s: got %s, want %s", asked, got, want)
		}
	}
	q := parsed(t, c, question(name, dns.StringToType[qtype]))
	if reply := c.answer(q); reply != nil {
		check(reply)
	} else {
		c.enqueue(q, check)
	}
}

// The node tries the search domains in the order of the host's C library.
func TestOrderOfSearch(t *testing.T) {
	up := upstream(t, func(q *dns.Msg) *dns.Msg {
		if q.Question[0].Name == "old.a." {
			m := recordsOf(t, q)
			m.Answer = []dns.RR{&dns.CNAME{Hdr: dns.RR_Header{Name: "old.a.", Rrtype: dns.TypeCNAME, Class: dns.ClassINET}, Target: "gone.a."}}
			return m
		}
		return recordsOf(t, q, "old.b. A 192.0.2.7", "db. A 192.0.2.1", "db.a. A 192.0.2.2", "db.b. AAAA 2001:db8::3", "db.eu. A 192.0.2.4", "db.eu.b. A 192.0.2.5",
			"git.a. TXT text", "git.b. A 192.0.2.6")
	})
	for _, tc := range []struct {
		options, name string
		qtype         uint16
		want          string
	}{
		{"", "db", dns.TypeA, "NOERROR db.a. 192.0.2.2"},
		{"", "db", dns.TypeAAAA, "NOERROR db.b. 2001:db8::3"},
		{"", "git", dns.TypeA, "NOERROR git.b. 192.0.2.6"},
		{"", "db.eu", dns.TypeA, "NOERROR 192.0.2.4"},
		{"", "old", dns.TypeA, "NOERROR old.b. 192.0.2.7"},
		{"", "nosuch", dns.TypeA, "NXDOMAIN"},
		{"ndots:0", "db", dns.TypeA, "NOERROR 192.0.2.1"},
		{"ndots:0", "git", dns.TypeA, "NOERROR git.b. 192.0.2.6"},
		{"ndots:2", "db.eu", dns.TypeA, "NOERROR db.eu.b. 192.0.2.5"},
		{"ndots:5", "db.a", dns.TypeA, "NOERROR 192.0.2.2"},
	} {
		s := New(Config{
			Store: world(), Upstreams: up.list,
			Search: func() []string { return []string{"a", "b"} }, Options: func() []string { return []string{tc.options} },
		})
		if got := brief(exchange(t, "udp", serve(t, s, both), question(tc.name, tc.qtype))); got != tc.want {
			t.Errorf("%s %s with %q: got %s, want %s", tc.name, dns.TypeToString[tc.qtype], tc.options, got, tc.want)
		}
	}
}

// A wildcard record does not answer for a domain that the node only guesses.
func TestWildcardOfGuessedDomain(t *testing.T) {
	up := upstream(t, func(q *dns.Msg) *dns.Msg {
		m := recordsOf(t, q, "nas.corp. A 192.0.2.1", "a.test. A 192.0.2.2", "db.eu.corp. A 192.0.2.3")
		if len(m.Answer) == 0 && strings.HasSuffix(q.Question[0].Name, ".corp.") {
			return answerA(q, outside)
		}
		return m
	})
	s := New(Config{Store: world(), Upstreams: up.list, LocalDomain: func() string { return "corp" }})
	pod := Scope{Search: []string{"corp"}, Options: []string{"ndots:5"}}
	for _, tc := range []struct {
		scope      Scope
		name, want string
	}{
		{both, "nas", "NOERROR nas.corp. 192.0.2.1"},
		{both, "db", "NXDOMAIN"},
		{Scope{Search: noSearch}, "nas", "NXDOMAIN"},
		{pod, "a.test", "NOERROR 192.0.2.2"},
		{pod, "db.eu", "NOERROR db.eu.corp. 192.0.2.3"},
		{pod, "db", "NOERROR db.corp. " + outside},
	} {
		if got := brief(exchange(t, "udp", serve(t, s, tc.scope), question(tc.name, dns.TypeA))); got != tc.want {
			t.Errorf("%s: got %s, want %s", tc.name, got, tc.want)
		}
	}
}

// A name that does not exist outside still exists if the swarm has names below it.
func TestNamesWithNamesBelow(t *testing.T) {
	up := zone(t)
	s := New(Config{Store: world(), Upstreams: up.list})
	for _, scope := range []Scope{both, {All: true}} {
		server := serve(t, s, scope)
		for name, want := range map[string]string{
			"ngx_net": "NOERROR", "net": "NOERROR", "ox": "NOERROR", "ox.ngx_net": "NOERROR", "1.id1.other.net": "NOERROR",
			"x": "NXDOMAIN", "et": "NXDOMAIN", "ingress": "NXDOMAIN", "_tcp.box": "NXDOMAIN",
		} {
			if got := brief(exchange(t, "udp", server, question(name, dns.TypeA))); got != want {
				t.Errorf("%s: got %s, want %s", name, got, want)
			}
		}
	}
}

// An unknown name on a network does not exist for a client that cannot ask outside.
func TestUnknownNameOfNetwork(t *testing.T) {
	store, up := directory.NewStore(), zone(t, "db.staging.")
	network(store, "staging", "10.20.0.0/16", 1)
	s, ids := New(Config{Store: store, Upstreams: up.list}), []string{"id-staging"}
	for _, scope := range []Scope{{Networks: ids, Internal: true}, {Networks: ids, Guard: new(listGuard)}, {All: true}} {
		if got := brief(exchange(t, "udp", serve(t, s, scope), question("db.staging", dns.TypeA))); got != "NXDOMAIN" || len(up.queries()) > 0 {
			t.Errorf("%+v: got %s after %v", scope, got, up.queries())
		}
	}
}
