package resolver

import (
	"fmt"
	"net/netip"
	"os"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"github.com/ovnd/ovnd/internal/model/directory"
)

func TestMeaning(t *testing.T) {
	store, scope := guestWorld("laptop", "printer", "queue", "empty")
	publishWith(store, "id-back_net", func(s *directory.Snapshot) { s.ServiceNames = map[string]struct{}{"empty": {}} })
	s := New(Config{Store: directory.NewStore()})
	s.Follow(store)
	for name, want := range map[string]string{
		"Kafka.":     "id-back_net [10.40.0.2]",
		"queue":      "id-back_net [10.40.0.2], also on dev",
		"empty":      "id-back_net [], also on dev",
		"laptop":     "id-dev [10.30.0.9], contested",
		"printer":    "id-dev [10.30.0.9], contested, also on back_net",
		"localhost":  " []",
		"nobody.dev": " []",
	} {
		addrs, id, known := s.Lookup(scope, name)
		m, got := s.Meaning(scope, name), fmt.Sprint(id, " ", addrs)
		if m.Contested {
			got += ", contested"
		}
		for _, other := range m.Others {
			got += ", also on " + other.Name
		}
		if got != want || known != (id != "") {
			t.Errorf("%s: %s, known: %t; want %s", name, got, known, want)
		}
	}
}

func TestAnswerLocally(t *testing.T) {
	store, scope := guestWorld("laptop")
	auth, early := task("auth", "10.50.0.2", 1, "10.50.0.3"), task("early", "10.50.0.4", 1, "10.50.0.5")
	auth.Aliases = []string{"auth.localhost", ""}
	early.Aliases, early.Disabled = []string{directory.AliasEarly}, true
	network(store, "front", "10.50.0.0/24", 1, auth, early)
	scope.Networks, scope.Aliases = append(scope.Networks, "id-front"), map[string]string{"Link": "Laptop"}
	s := New(Config{Store: store, Hosts: NewHostsFile(os.DevNull, nil)})
	for name, want := range map[string]string{
		"kafka":                  "NOERROR 10.40.0.2",
		"laptop":                 "NOERROR " + guestAddr,
		"link":                   "NOERROR " + guestAddr,
		"auth.localhost":         "NOERROR 10.50.0.2",
		"early":                  "NOERROR, ours",
		"example.test":           "NXDOMAIN",
		"1.0.0.127.in-addr.arpa": "NOERROR localhost.",
		"0.127.in-addr.arpa":     "NOERROR, ours",
		"9.0.50.10.in-addr.arpa": "NXDOMAIN, ours",
		"1.2.0.192.in-addr.arpa": "NXDOMAIN",
	} {
		b, learning := s.AnswerLocally(scope, mustPack(t, question(name, dns.TypeANY)))
		reply := new(dns.Msg)
		err := reply.Unpack(b)
		if got := brief(reply) + strings.Repeat(", ours", len(reply.Ns)); got != want || learning || err != nil {
			t.Errorf("%s: %s, want %s; learning: %t, %v", name, got, want, learning, err)
		}
	}
	if b, _ := s.AnswerLocally(scope, []byte("short")); b != nil {
		t.Errorf("a message that is no query gets %x", b)
	}
}

// Each answer with a task's own address is noted, unless a wait of that task would help nobody.
func TestAnswersAreNoted(t *testing.T) {
	web, rr, slot := task("web", "10.50.0.2", 1, "10.50.0.3"), task("rr", "10.50.0.4", 1, "10.50.0.5"), task("db", "10.50.0.6", 1, "10.50.0.7")
	rr.VIP, slot.Naming = netip.Addr{}, directory.NamedAlways
	store := directory.NewStore()
	network(store, "net", "10.50.0.0/24", 1, web, rr, slot)
	s := New(Config{Store: store})
	for _, tt := range []struct {
		name  string
		qtype uint16
		want  string
	}{
		{"web", dns.TypeA, ""},
		{"tasks.web", dns.TypeAAAA, ""},
		{"tasks.web", dns.TypeA, "web"},
		{"members.web.net", dns.TypeA, "web"},
		{"web.1", dns.TypeA, "web"},
		{"rr", dns.TypeA, "rr"},
		{"_80._tcp.web", dns.TypeSRV, ""},
		{"_80._tcp.tasks.web", dns.TypeSRV, "web"},
		{"db.1", dns.TypeA, ""},
		{"tasks.db", dns.TypeA, "db"},
	} {
		var got string
		publishWith(store, "id-net", func(snap *directory.Snapshot) {
			snap.Answers = &directory.Answers{Report: func(ep *directory.Endpoint) { got += ep.ServiceName }}
			snap.ServicePorts = map[string][]directory.Port{"web": {{Protocol: directory.TCP, Target: 80}}}
		})
		s.AnswerLocally(Scope{Networks: []string{"id-net"}}, mustPack(t, question(tt.name, tt.qtype)))
		if got != tt.want {
			t.Errorf("%s %s notes %q, want %q", dns.TypeToString[tt.qtype], tt.name, got, tt.want)
		}
	}
}
