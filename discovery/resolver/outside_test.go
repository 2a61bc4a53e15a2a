package resolver

import (
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/ovnd/ovnd/internal/model/directory"
)

// publishWith publishes a changed copy of a network's snapshot.
func publishWith(s *directory.Store, id string, change func(*directory.Snapshot)) {
	snap := *s.Load(id)
	change(&snap)
	s.Publish(&snap)
}

// An external name server that answers every query gets none for the swarm's names,
// whatever the record type.
func TestOwnNamesStayInside(t *testing.T) {
	up := upstream(t, func(q *dns.Msg) *dns.Msg { return answerA(q, outside) })
	store := world()
	publishWith(store, "id-ngx_net", func(snap *directory.Snapshot) {
		snap.ServiceNames = map[string]struct{}{"idle": {}, "idle-alias": {}, "my-test": {}}
	})
	scope := both
	scope.Subnets = []netip.Prefix{netip.MustParsePrefix("172.18.0.0/16")}
	server := serve(t, New(Config{Store: store, Upstreams: up.list, Search: func() []string { return []string{"corp.example"} }}), scope)
	for _, tc := range []struct {
		rcode int
		names []string
	}{
		{dns.RcodeSuccess, []string{
			"idle", "tasks.idle", "members.idle", "IDLE-alias", "idle.ngx_net", "tasks.idle.ngx_net", // without tasks
			"slow", "tasks.slow", "slow.1.id1", "slow.ngx_net", // starting
			"_tcp.my-test", "_udp.tasks.rr.ngx_net", "id1.ngx_net", "10.10.in-addr.arpa", "0.0.10.in-addr.arpa", // with names below them
		}},
		{dns.RcodeNameError, []string{
			"_grpc_config.my-test", "_grpc_config.my-test.ngx_net", "_grpc_config.tasks.my-test", "_grpc_config.web",
			"_grpc_config.idle", "_grpc_config.slow", "_acme.my-test.1.id1", "_grpclb._tcp.box",
			"x.my-test.1", "only.ngx_net", "nosuch.ngx_net", "tasks.nosuch.ngx_net",
			"9.9.10.10.in-addr.arpa", "b._dns-sd._udp.0.9.10.10.in-addr.arpa", // on ngx_net
			"77.0.0.10.in-addr.arpa",  // on ingress
			"1.0.18.172.in-addr.arpa", // on the gateway bridge
		}},
	} {
		for _, name := range tc.names {
			for _, qtype := range []uint16{dns.TypeTXT, dns.TypeSRV, dns.TypeHTTPS, dns.TypeMX, dns.TypePTR, dns.TypeAAAA, dns.TypeA} {
				got := exchange(t, "udp", server, question(name, qtype))
				if got.Rcode != tc.rcode || len(got.Answer) != 0 && !strings.HasPrefix(name, "members.") || len(got.Ns) != 1 {
					t.Errorf("%s %s: got %v, want an empty %s", name, dns.TypeToString[qtype], got, dns.RcodeToString[tc.rcode])
				}
			}
		}
	}
	for _, a := range up.queries() {
		t.Errorf("query was forwarded: %v", a.msg.Question[0])
	}
}

// If a service or network has the name of an external domain, the domain can still
// be resolved.
func TestNamesLikeDomains(t *testing.T) {
	up := upstream(t, func(q *dns.Msg) *dns.Msg { return answerA(q, outside) })
	s := directory.NewStore()
	app, corp, api := task("app", "10.10.0.2", 1, "10.10.0.3"), task("corp", "10.10.0.4", 1, "10.10.0.5"), task("api", "10.10.0.6", 1, "10.10.0.7")
	api.Aliases = []string{"api.example.com"}
	network(s, "dev", "10.10.0.0/16", 1, app, corp, api, task("office", "10.10.0.8", 1, "10.10.0.9"), task("consul", "10.10.0.10", 1, "10.10.0.11"))
	network(s, "staging", "10.20.0.0/16", 1)
	network(s, "ingress", "10.0.0.0/24", 1)
	server := serve(t, New(Config{Store: s, Upstreams: up.list, Search: func() []string { return []string{"Berlin.OFFICE."} }}),
		Scope{Networks: []string{"id-dev", "id-staging"}})
	for name, want := range map[string]string{
		"app": "10.10.0.2", "app.dev": "10.10.0.2", "api.example.com": "10.10.0.6",
		"example.app": outside, "go.dev": outside, "git.corp": outside, "example.com": outside,
		"git.berlin.office": outside, "_acme-challenge.api.example.com": outside, "x.api.example.com": outside,
		"db.service.consul": outside, "_db._tcp.service.consul": outside, "db.staging": outside,
		"2.0.0.10.in-addr.arpa": outside, // the client is not on ingress
	} {
		if got := addresses(exchange(t, "udp", server, question(name, dns.TypeA))); !slices.Equal(got, []string{want}) {
			t.Errorf("%s: got %v, want %s", name, got, want)
		}
	}
	for _, name := range []string{"_grpc_config.app", "_grpc_config.app.dev"} {
		if got := exchange(t, "udp", server, question(name, dns.TypeTXT)); got.Rcode != dns.RcodeNameError {
			t.Errorf("%s: got %v", name, got)
		}
	}
}

// Short names are looked up in the current search domains, including those of a VPN
// that was connected after the sandbox was created.
func TestSearchDomainsOfNow(t *testing.T) {
	up := upstream(t, func(q *dns.Msg) *dns.Msg {
		if q.Question[0].Name != "git.vpn.example." {
			return new(dns.Msg).SetRcode(q, dns.RcodeNameError)
		}
		return answerA(q, outside)
	})
	var domains atomic.Pointer[[]string]
	domains.Store(&[]string{"home.example"})
	s := New(Config{Store: world(), Upstreams: up.list, Search: func() []string { return *domains.Load() }})
	server := serve(t, s, both)
	if got := exchange(t, "udp", server, question("git", dns.TypeA)); got.Rcode != dns.RcodeNameError {
		t.Errorf("without the VPN: got %v, want NXDOMAIN", got)
	}
	domains.Store(&[]string{"home.example", "vpn.example"})
	got := exchange(t, "udp", server, question("git", dns.TypeA))
	if len(got.Answer) != 2 || got.Answer[0].(*dns.CNAME).Target != "git.vpn.example." || got.Answer[1].(*dns.A).A.String() != outside {
		t.Errorf("with the VPN: got %v, want the host in its domain", got)
	}
	if got := exchange(t, "udp", server, question("git", dns.TypeAAAA)); got.Rcode != dns.RcodeSuccess || len(got.Answer) != 0 {
		t.Errorf("AAAA of a host with IPv4 alone: got %v, want no records; musl takes NXDOMAIN for both types", got)
	}
	own := both
	own.Search = []string{"home.example"} // --dns-search
	if got := exchange(t, "udp", serve(t, s, own), question("git", dns.TypeA)); got.Rcode != dns.RcodeNameError {
		t.Errorf("with search domains of its own: got %v, want NXDOMAIN", got)
	}
}

// A search domain whose name servers fail does not hide a host that the name server knows
// by its short name.
func TestSearchDomainFails(t *testing.T) {
	up := upstream(t, func(q *dns.Msg) *dns.Msg {
		switch q.Question[0].Name {
		case "nas.":
			return answerA(q, outside)
		case "nas.broken.example.", "nosuch.broken.example.":
			return new(dns.Msg).SetRcode(q, dns.RcodeServerFailure)
		}
		return new(dns.Msg).SetRcode(q, dns.RcodeNameError)
	})
	dead := upstream(t, func(*dns.Msg) *dns.Msg { return nil })
	s := New(Config{
		Store:     world(),
		Upstreams: func() []netip.AddrPort { return []netip.AddrPort{up.addr, dead.addr} },
		Search:    func() []string { return []string{"broken.example"} },
	})
	s.health.of(dead.addr).down = true
	server := serve(t, s, both)
	if got := exchange(t, "udp", server, question("nas", dns.TypeA)); !slices.Equal(addresses(got), []string{outside}) {
		t.Errorf("got %v, want the host's address", got)
	}
	if got := exchange(t, "udp", server, question("nas", dns.TypeAAAA)); got.Rcode != dns.RcodeSuccess {
		t.Errorf("AAAA: got %v, want no records; musl takes an error for both types", got)
	}
	if got := exchange(t, "udp", server, question("nosuch", dns.TypeA)); got.Rcode != dns.RcodeServerFailure {
		t.Errorf("a name that may be in the search domain: got %v, want SERVFAIL", got)
	}
	if n := s.Stats().Silent; n != 0 {
		t.Errorf("short names waited %d times for the timeout of a dead server", n)
	}
}

// members.NAME returns all tasks except stopping ones. A name that the user gave
// has priority.
func TestMembers(t *testing.T) {
	s := directory.NewStore()
	starting, ready, draining := task("ring", "10.10.0.2", 1, "10.10.0.3"), task("ring", "10.10.0.2", 2, "10.10.0.4"), task("ring", "10.10.0.2", 3, "10.10.0.5")
	starting.Pending, draining.Disabled = true, true
	starting.Aliases = []string{"circle"}
	named := task("db", "", 1, "10.10.0.6")
	named.TaskAliases = []string{"members.db"}
	other := task("db", "", 2, "10.10.0.7")
	network(s, "ngx_net", "10.10.0.0/16", 1, starting, ready, draining, named, other)
	server := serve(t, New(Config{Store: s}), both)
	for name, want := range map[string][]string{
		"members.ring": {"10.10.0.3", "10.10.0.4"}, "Members.Ring.ngx_net": {"10.10.0.3", "10.10.0.4"},
		"members.circle": {"10.10.0.3"}, "circle": {}, "tasks.ring": {"10.10.0.4"}, "ring": {"10.10.0.2"},
		"members.db": {"10.10.0.6"}, "tasks.db": {"10.10.0.6", "10.10.0.7"},
	} {
		if got := exchange(t, "udp", server, question(name, dns.TypeA)); got.Rcode != dns.RcodeSuccess || !slices.Equal(addresses(got), want) {
			t.Errorf("%s: got %v, want %v", name, got, want)
		}
	}
}

func TestHostsFile(t *testing.T) {
	up := upstream(t, func(q *dns.Msg) *dns.Msg { return new(dns.Msg).SetRcode(q, dns.RcodeNameError) })
	path := filepath.Join(t.TempDir(), "hosts")
	write := func(text string) {
		t.Helper()
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write("127.0.0.1 localhost\n127.0.1.1 laptop\n198.51.100.7\tGitLab.Office  gitlab # the old one\n" +
		"2001:db8::7 gitlab\n0.0.0.0 ads.example\n192.0.2.9 my-test\nnonsense x\n192.0.2.10\nfe80::1%eth0 zoned\n")
	hosts := NewHostsFile(path, nil)
	reread := func() { // as if a second had passed
		hosts.mu.Lock()
		defer hosts.mu.Unlock()
		hosts.file.polled = time.Time{}
	}
	srv := New(Config{Store: world(), Upstreams: up.list, Hosts: hosts})
	server, host := serve(t, srv, both), serve(t, srv, Scope{All: true})
	internal := both
	internal.Internal = true
	closed := serve(t, srv, internal)
	for _, tc := range []struct {
		server, name string
		qtype        uint16
		want         []string
		rcode        int
	}{
		{server, "gitlab.office", dns.TypeA, []string{"198.51.100.7"}, 0},
		{server, "GitLab", dns.TypeAAAA, []string{"2001:db8::7"}, 0},
		{server, "gitlab.office", dns.TypeAAAA, []string{}, 0},
		{server, "gitlab.office", dns.TypeMX, []string{}, dns.RcodeNameError}, // forwarded
		{server, "ads.example", dns.TypeA, []string{"0.0.0.0"}, 0},
		{server, "my-test", dns.TypeA, []string{"10.10.0.2"}, 0},
		{server, "laptop", dns.TypeA, []string{}, dns.RcodeNameError}, // would be the sandbox itself
		{host, "laptop", dns.TypeA, []string{"127.0.1.1"}, 0},
		{closed, "gitlab", dns.TypeA, []string{}, dns.RcodeServerFailure},
		{server, "localhost", dns.TypeA, []string{"127.0.0.1"}, 0},
	} {
		got := exchange(t, "udp", tc.server, question(tc.name, tc.qtype))
		if got.Rcode != tc.rcode || !slices.Equal(addresses(got), tc.want) {
			t.Errorf("%s %s: got %v, want %v", tc.name, dns.TypeToString[tc.qtype], got, tc.want)
		}
	}
	ptr := exchange(t, "udp", server, question("7.100.51.198.in-addr.arpa", dns.TypePTR))
	if len(ptr.Answer) != 1 || ptr.Answer[0].(*dns.PTR).Ptr != "GitLab.Office." {
		t.Errorf("reverse name: got %v", ptr)
	}
	// These end like names of the swarm, and exist all the same.
	write("198.51.100.7 api.my-test db.ngx_net\n")
	reread()
	for _, name := range []string{"api.my-test", "db.ngx_net"} {
		if got := addresses(exchange(t, "udp", server, question(name, dns.TypeA))); !slices.Equal(got, []string{"198.51.100.7"}) {
			t.Errorf("%s: got %v, want the address in the file", name, got)
		}
		if got := exchange(t, "udp", server, question(name, dns.TypeAAAA)); got.Rcode != dns.RcodeSuccess {
			t.Errorf("%s AAAA: got %v, want no records", name, got)
		}
	}
	write("198.51.100.8 gitlab.office\n")
	reread()
	if got := addresses(exchange(t, "udp", server, question("gitlab.office", dns.TypeA))); !slices.Equal(got, []string{"198.51.100.8"}) {
		t.Errorf("after a change of the file: got %v", got)
	}
}

// Servers that do not support EDNS get queries without it, however they respond to
// it.
func TestUpstreamWithoutEDNS(t *testing.T) {
	t.Parallel() // mostly waiting
	for name, reject := range map[string]func(q *dns.Msg) *dns.Msg{
		"FORMERR": func(q *dns.Msg) *dns.Msg { return new(dns.Msg).SetRcode(q, dns.RcodeFormatError) },
		"NOTIMP":  func(q *dns.Msg) *dns.Msg { return new(dns.Msg).SetRcode(q, dns.RcodeNotImplemented) },
		"header only": func(q *dns.Msg) *dns.Msg {
			m := new(dns.Msg).SetRcodeFormatError(q)
			m.Question = nil
			return m
		},
		"silent": func(*dns.Msg) *dns.Msg { return nil },
	} {
		up := upstream(t, func(q *dns.Msg) *dns.Msg {
			if q.IsEdns0() != nil {
				return reject(q)
			}
			return answerA(q, outside)
		})
		server := serve(t, New(Config{Store: world(), Upstreams: up.list, Timeout: longTimeout}), both)
		q := question("example.com", dns.TypeA)
		q.SetEdns0(4096, false)
		if got := exchange(t, "udp", server, q); !slices.Equal(addresses(got), []string{outside}) || got.IsEdns0() == nil {
			t.Errorf("%s: got %v", name, got)
		}
	}
}

// If a server truncates answers and cannot be reached over TCP, EDNS may return
// more records.
func TestTruncatedWithoutTCP(t *testing.T) {
	up := rawUpstream(t, func(w dns.ResponseWriter, q *dns.Msg) {
		if w.LocalAddr().Network() == "tcp" {
			_ = w.Close()
			return
		}
		m := new(dns.Msg).SetReply(q)
		for range 40 {
			m.Answer = append(m.Answer, answerA(q, outside).Answer...)
		}
		size := dns.MinMsgSize
		if opt := q.IsEdns0(); opt != nil {
			size = int(opt.UDPSize())
		}
		m.Truncate(size)
		_ = w.WriteMsg(m)
	})
	server := serve(t, New(Config{Store: world(), Upstreams: up.list}), both)
	if got := exchange(t, "tcp", server, question("example.com", dns.TypeA)); got.Truncated || len(got.Answer) != 40 {
		t.Errorf("%d records, truncated %v, want all 40", len(got.Answer), got.Truncated)
	}
}

// While staging's names are arriving, production's database must not stand in for its own.
func TestYoungNetworkKeepsItsRank(t *testing.T) {
	store := world()
	publishWith(store, "id-ngx_net", func(snap *directory.Snapshot) { snap.YoungUntil = time.Now().Add(time.Hour) })
	s := New(Config{Store: store})
	for name, want := range map[string]bool{"only": true, "only.other.net": false, "my-test": false} {
		if got := s.Meaning(both, name).Learning; got != want {
			t.Errorf("%s: Learning = %t, want %t", name, got, want)
		}
	}
}
