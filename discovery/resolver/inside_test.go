package resolver

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"
)

// The name servers of a client's own namespace decide about names that the networks do
// not know; the host's are not asked.
func TestInside(t *testing.T) {
	t.Parallel()
	host := upstream(t, func(q *dns.Msg) *dns.Msg { return answerA(q, outside) })
	engine := upstream(t, func(q *dns.Msg) *dns.Msg {
		switch q.Question[0].Name {
		case "db.":
			return answerA(q, "172.17.0.2")
		case "many.":
			m := answerA(q, "172.17.0.3")
			for range 150 {
				m.Answer = append(m.Answer, m.Answer[0])
			}
			return m
		case "old.": // a server without EDNS
			if q.IsEdns0() != nil {
				return new(dns.Msg).SetRcode(q, dns.RcodeFormatError)
			}
			return answerA(q, "172.17.0.4")
		case "broken.":
			return new(dns.Msg).SetRcode(q, dns.RcodeServerFailure)
		}
		return new(dns.Msg).SetRcode(q, dns.RcodeNameError)
	})
	conn, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	scope := both
	scope.Internal = true
	scope.Inside = &Inside{Conn: conn, Servers: []netip.AddrPort{deadUpstream(t), engine.addr}}
	s := New(Config{Store: world(), Upstreams: host.list, Timeout: time.Second})
	server := serve(t, s, scope)
	for name, want := range map[string]struct {
		rcode int
		addrs string
	}{
		"my-test": {0, "10.10.0.2"},
		"db":      {0, "172.17.0.2"},
		"old":     {0, "172.17.0.4"},
		"nobody":  {dns.RcodeNameError, ""},
		"broken":  {dns.RcodeServerFailure, ""},
	} {
		for _, network := range []string{"udp", "tcp"} {
			got := exchange(t, network, server, question(name, dns.TypeA))
			if got.Rcode != want.rcode || strings.Join(addresses(got), " ") != want.addrs {
				t.Errorf("%s over %s: %v", name, network, got)
			}
		}
	}
	if got := exchange(t, "tcp", server, question("many", dns.TypeA)); len(got.Answer) != 151 {
		t.Errorf("long answer has %d records, want 151", len(got.Answer))
	}
	// The dead server delays the first query, and the two for which the other has no answer.
	if n := s.Stats().Silent; n == 0 || n > 3 {
		t.Errorf("the dead server delayed %d queries, want at most 3", n)
	}
	if n := len(host.queries()); n != 0 {
		t.Errorf("the host's server got %d queries, want none", n)
	}
	if slices.ContainsFunc(engine.queries(), func(a asked) bool { return a.msg.Question[0].Name == "my-test." }) {
		t.Error("the engine got a query for a name of the swarm")
	}
}

func TestInsideCountsBogusAnswers(t *testing.T) {
	s := New(Config{})
	script := []any{syscall.ECONNREFUSED, []byte("short"), mustPack(t, answerA(question("unasked", dns.TypeA), outside))}
	if newInsideClient(&Inside{Conn: &scriptedSocket{script: script}}).receive(s); s.Stats().Bogus != 2 {
		t.Errorf("%+v", s.Stats())
	}
}

func TestInsideQuestionsEnd(t *testing.T) {
	udp, tcp := sockets(t)
	tcp.Close()
	c := New(Config{}).client(Scope{Inside: &Inside{Conn: udp}})
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	for _, want := range []error{context.Canceled, net.ErrClosed} {
		if _, err := c.inside.exchange(ended, deadUpstream(t), time.Hour, parsed(t, c, question("db", dns.TypeA))); !errors.Is(err, want) || len(c.inside.waiting) > 0 {
			t.Errorf("%v, want %v; waiting: %v", err, want, c.inside.waiting)
		}
		udp.Close()
	}
	c.inside.expect(insideQuestion{})
	if _, _, err := c.inside.expect(insideQuestion{}); err == nil {
		t.Error("two questions share an ID")
	}
}
