package resolver

import (
	"fmt"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"github.com/ovnd/ovnd/internal/model/directory"
)

// member returns a ready task of the service app_db, which has the alias db and a host name for each slot.
func member(slot int, a string, naming directory.Naming) *directory.Endpoint {
	ep := task("app_db", "10.1.0.99", slot, a)
	ep.Aliases, ep.TaskAliases, ep.Naming = []string{"db"}, []string{fmt.Sprint("db-", slot)}, naming
	if naming == directory.NamedAlways {
		ep.Hostname = ep.TaskAliases[0]
	}
	return ep
}

var onNet = Scope{Networks: []string{"id-net"}}

func serveEndpoints(t *testing.T, eps ...*directory.Endpoint) string {
	store := directory.NewStore()
	network(store, "net", "10.1.0.0/24", 1, eps...)
	return serve(t, New(Config{Store: store}), onNet)
}

func expectAddresses(t *testing.T, server, want string, names ...string) {
	t.Helper()
	for _, name := range names {
		got := exchange(t, "udp", server, question(name, dns.TypeA))
		if got.Rcode != dns.RcodeSuccess || strings.Join(addresses(got), " ") != want {
			t.Errorf("%s: got %s %v, want %q", name, dns.RcodeToString[got.Rcode], addresses(got), want)
		}
	}
}

func expectPointer(t *testing.T, server, a, want string) {
	t.Helper()
	name, _ := dns.ReverseAddr(a)
	var got string
	for _, rr := range exchange(t, "udp", server, question(name, dns.TypePTR)).Answer {
		got += rr.(*dns.PTR).Ptr
	}
	if got != want {
		t.Errorf("%s is %q, want %q", a, got, want)
	}
}

func TestSlotNamesOfTaskThatIsNotReady(t *testing.T) {
	const own, ready = "10.1.0.1", "10.1.0.2"
	for _, c := range []struct {
		naming            directory.Naming
		pending, disabled bool
		want, pointer     string
	}{
		{directory.NamedWhenReady, true, false, "", ""},
		{directory.NamedWhenReady, false, true, "", "app_db.2.id2.net."},
		{directory.NamedEarly, true, false, own, "app_db.2.id2.net."},
		{directory.NamedEarly, true, true, "", "app_db.2.id2.net."},
		{directory.NamedAlways, true, false, own, "db-2."},
		{directory.NamedAlways, false, true, own, "db-2."},
		{directory.NamedAlways + 1, true, false, "", ""},
	} {
		t.Run(fmt.Sprint(c.naming, c.pending, c.disabled), func(t *testing.T) {
			ep := member(2, own, c.naming)
			ep.Pending, ep.Disabled = c.pending, c.disabled
			names := []string{"app_db.2", "db.2", "db-2", "DB.2.net"}
			server := serveEndpoints(t, ep)
			expectAddresses(t, server, c.want, names...)
			expectAddresses(t, server, "", "tasks.db")
			if c.pending {
				expectAddresses(t, server, "", "db")
			}
			expectPointer(t, server, own, c.pointer)
			expectAddresses(t, serveEndpoints(t, ep, member(2, ready, c.naming)), ready, names...)
		})
	}
}

func TestSlotAliasYields(t *testing.T) {
	server := serveEndpoints(t, member(1, "10.1.0.1", 0), task("db", "", 1, "10.1.0.2"))
	expectAddresses(t, server, "10.1.0.2", "db.1")

	store := directory.NewStore()
	network(store, "net", "10.1.0.0/24", 1, member(1, "10.1.0.1", 0))
	network(store, "later", "10.2.0.0/24", 1, task("db", "", 1, "10.2.0.1"), task("cache", "", 1, "10.2.0.2"))
	publishWith(store, "id-net", func(snap *directory.Snapshot) { snap.SlotHosts = []directory.SlotHosts{{Pattern: "cache"}} })
	server = serve(t, New(Config{Store: store}), Scope{Networks: []string{"id-net", "id-later"}})
	expectAddresses(t, server, "10.2.0.1", "db.1")
	expectAddresses(t, server, "10.2.0.2", "cache")
}

// The answer of a reverse lookup leads back to its address, and to no other task.
func TestSlotPointers(t *testing.T) {
	stable := func(slot int, a, hostname string) *directory.Endpoint {
		ep := member(slot, a, directory.NamedAlways)
		ep.Hostname, ep.TaskAliases = hostname, []string{hostname}
		return ep
	}
	store := directory.NewStore()
	network(store, "net", "10.1.0.0/24", 1, stable(1, "10.1.0.1", "db-1"), stable(2, "10.1.0.2", ""), stable(3, "10.1.0.3", "same"), stable(4, "10.1.0.4", "same"))
	network(store, "second", "10.2.0.0/24", 1, stable(1, "10.2.0.1", "db-1"))
	server := serve(t, New(Config{Store: store}), Scope{Networks: []string{"id-net", "id-second"}})
	for a, want := range map[string]string{"10.1.0.1": "db-1.", "10.2.0.1": "db-1.second.", "10.1.0.2": "app_db.2.net.", "10.1.0.3": "app_db.3.net."} {
		expectPointer(t, server, a, want)
		expectAddresses(t, server, a, want)
	}
	expectPointer(t, serve(t, New(Config{Store: store}), Scope{All: true}), "10.1.0.1", "db-1.net.")
}

func TestVacantSlotsStayInside(t *testing.T) {
	up := upstream(t, func(q *dns.Msg) *dns.Msg { return answerA(q, outside) })
	store := directory.NewStore()
	network(store, "net", "10.1.0.0/24", 1, member(1, "10.1.0.1", 0))
	network(store, "100", "10.2.0.0/24", 1, task("db", "10.2.0.9", 2, "10.2.0.2"))
	publishWith(store, "id-net", func(snap *directory.Snapshot) {
		snap.ServiceNames = map[string]struct{}{"idle": {}}
		snap.SlotHosts = []directory.SlotHosts{{Pattern: "db-#", Last: 2}, {Pattern: "n#0.r#.example.com"}, {Pattern: "mq"}}
	})
	cfg := Config{Store: store, Upstreams: up.list, Search: func() []string { return []string{"corp.test"} }}
	server := serve(t, New(cfg), Scope{Networks: []string{"id-net", "id-100"}})
	for _, name := range []string{"app_db.2", "db.3", "db.2.net", "idle.1000", "DB-2", "db-2.net", "n120.r12.example.com", "mq"} {
		got := exchange(t, "udp", server, question(name, dns.TypeA))
		if len(got.Answer) > 0 || len(got.Ns) != 1 || got.Ns[0].Header().Ttl != 0 {
			t.Errorf("%s: got %v, want no records and no caching", name, got)
		}
		exchange(t, "udp", server, question(name+".corp.test", dns.TypeA))
	}
	for _, a := range up.queries() {
		t.Errorf("query was forwarded: %v", a.msg.Question[0])
	}
	expectAddresses(t, server, "10.2.0.9", "db.100")
	for _, name := range []string{"db-7", "db-0", "db-02", "db-", "db-2x", "other.2", "n10.r2.example.com", "mq2"} {
		if got := exchange(t, "udp", server, question(name, dns.TypeA)); len(got.Answer) == 0 {
			t.Errorf("%s did not resolve outside: %v", name, got)
		}
	}
}

// A client may ask for many slots before it tries its search domains.
func TestManyVacantSlots(t *testing.T) {
	var s searches
	for i := range maxRecent + 1 {
		s.expect(&query{name: fmt.Sprint("db-", i)})
	}
	if !s.take(&query{name: "db-1.corp"}, []string{"corp"}) {
		t.Error("a recent question is forgotten")
	}
}
