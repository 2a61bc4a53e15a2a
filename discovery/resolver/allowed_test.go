package resolver

import (
	"cmp"
	"fmt"
	"slices"
	"sync"
	"testing"

	"github.com/miekg/dns"

	"github.com/ovnd/ovnd/internal/model/directory"
)

// A listGuard permits some names, and records results.
type listGuard struct {
	names []string

	mu      sync.Mutex
	results []string
}

func (*listGuard) Limited() bool              { return true }
func (g *listGuard) Permits(name string) bool { return slices.Contains(g.names, name) }

func (g *listGuard) Answered(a directory.DNSAnswer) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.results = append(g.results, fmt.Sprint(cmp.Or(a.Expanded, a.Name), " ", a.Result, a.Addrs))
}

func (g *listGuard) last() string {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.results[len(g.results)-1]
}

func TestOnlyListedQuestionsLeave(t *testing.T) {
	store, scope := guestWorld("laptop")
	guard := &listGuard{names: []string{"a.test", "missing.test", "app", "wiki2.corp.example"}}
	scope.Guard = guard
	up := zone(t, "a.test.", "b.test.", "wiki2.corp.example.", "printer2.corp.example.")
	server := serve(t, New(Config{Store: store, Upstreams: up.list, Search: func() []string { return []string{"other.example", "corp.example"} }}), scope)
	for _, network := range []string{"udp", "tcp"} {
		for _, qtype := range []uint16{dns.TypeA, dns.TypeAAAA, dns.TypeTXT, dns.TypeHTTPS, dns.TypeANY} {
			for _, name := range []string{"b.test", "printer2", "x.a.test"} {
				got := exchange(t, network, server, question(name, qtype))
				if want := fmt.Sprint(name, " ", directory.DNSDenied, " []"); got.Rcode != dns.RcodeNameError || guard.last() != want {
					t.Errorf("%s, type %d: %s\n%v", name, qtype, guard.last(), got)
				}
			}
			exchange(t, network, server, question("laptop", qtype))
		}
	}
	if got := exchange(t, "udp", server, question("a.test", dns.TypeHTTPS)); got.Rcode != dns.RcodeSuccess || len(got.Answer) > 0 {
		t.Errorf("HTTPS of a listed name: %v", got)
	}
	for name, qtype := range map[string]uint16{"_http._tcp.a.test": dns.TypeSRV, "wiki2.other.example": dns.TypeA} {
		if exchange(t, "udp", server, question(name, qtype)); guard.last() != fmt.Sprint(name, " ", directory.DNSNoName, " []") {
			t.Errorf("a question on the way to a listed host: %s", guard.last())
		}
	}
	if got := up.queries(); len(got) > 0 || addressOf(t, server, "laptop") != guestAddr {
		t.Fatalf("%d questions have left, or the guest has no name", len(got))
	}
	for name, want := range map[string]string{
		"a.test":       fmt.Sprint("a.test ", directory.DNSFound, " ["+outside+"]"),
		"wiki2":        fmt.Sprint("wiki2.corp.example ", directory.DNSFound, " ["+outside+"]"),
		"missing.test": fmt.Sprint("missing.test ", directory.DNSNoName, " []"),
		"queue":        fmt.Sprint("queue ", directory.DNSInside, " [10.40.0.2]"),
		"app":          fmt.Sprint("app ", directory.DNSNoData, " []"),
	} {
		if addressOf(t, server, name); guard.last() != want {
			t.Errorf("%s: got %q, want %q", name, guard.last(), want)
		}
	}
	for _, q := range up.queries() {
		if name := directory.CanonicalName(q.msg.Question[0].Name); !guard.Permits(name) && name != "app.other.example" && name != "app.corp.example" {
			t.Errorf("%s has left", name)
		}
	}
}

// The C library's own questions in search domains are no denials, and a listed name is found in any of them.
func TestSearchForListedNames(t *testing.T) {
	store, scope := guestWorld("laptop")
	guard := &listGuard{names: []string{"a.test", "wiki.eng.corp.example", "db.prod.corp.example", "example.com.corp.example", "wiki2.other.example", "wiki2.corp.example"}}
	scope.Guard = guard
	up := zone(t, "wiki2.corp.example.")
	server := serve(t, New(Config{Store: store, Upstreams: up.list, Search: func() []string { return []string{"other.example", "corp.example"} }}), scope)
	for name, want := range map[string]string{
		"a.test.corp.example":   fmt.Sprint("a.test.corp.example ", directory.DNSNoName, " []"),
		"wiki.eng":              fmt.Sprint("wiki.eng ", directory.DNSNoName, " []"),
		"db.prod.other.example": fmt.Sprint("db.prod.other.example ", directory.DNSNoName, " []"), // first with ndots:5; prod is a top-level domain
		"example.com":           fmt.Sprint("example.com ", directory.DNSDenied, " []"),
		"b.test.corp.example":   fmt.Sprint("b.test.corp.example ", directory.DNSDenied, " []"),
		"wiki2":                 fmt.Sprint("wiki2.corp.example ", directory.DNSFound, " ["+outside+"]"),
	} {
		if addressOf(t, server, name); guard.last() != want {
			t.Errorf("%s: got %q, want %q", name, guard.last(), want)
		}
	}
	for _, q := range up.queries() {
		if name := directory.CanonicalName(q.msg.Question[0].Name); !guard.Permits(name) {
			t.Errorf("%s has left", name)
		}
	}
}

func TestAliasAloneIsNoAnswer(t *testing.T) {
	q := &query{q: dns.Question{Qtype: dns.TypeAAAA}, source: fromOutside}
	reply := &dns.Msg{Answer: []dns.RR{&dns.CNAME{Hdr: dns.RR_Header{Rrtype: dns.TypeCNAME}}}}
	if result, _ := resultOf(q, reply); result != directory.DNSNoData {
		t.Errorf("the result is %v", result)
	}
}
