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
