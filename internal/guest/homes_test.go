package guest

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"github.com/ovnd/ovnd/discovery/resolver"
	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/testutil/claimtest"
)

// stages is a guest on the networks staging and prod, in this order.
type stages struct {
	*networks
	t *testing.T
}

func newStages(t *testing.T) stages {
	s := stages{newNetworks(), t}
	s.invited = func() []string { return []string{"staging", "prod"} }
	return s
}

// connect sends the first directory of a connection, with one task for each service. id begins with the network's name.
func (s stages) connect(id string, services ...string) {
	name, _, _ := strings.Cut(id, "-")
	subnet := map[string]byte{"staging": 1, "prod": 2}[name]
	d := &wire.Directory{ID: id, Network: &wire.Network{Name: name}, Services: []wire.Service{}}
	for i, alias := range services {
		service := name + "_" + alias
		d.Services = append(d.Services, wire.Service{Name: service, Aliases: []string{alias}})
		d.Set = append(d.Set, wire.Endpoint{
			Addr: netip.AddrFrom4([4]byte{10, 0, subnet, byte(3 + i)}), ID: service, Name: service + ".1.id",
			ServiceID: service, ServiceName: service, Aliases: []string{alias},
		})
	}
	s.apply(d)
}

// expect checks on which network a proxy and DNS find a name. ids are the chosen networks; none means all.
func (s stages) expect(name, want string, ids ...string) {
	s.t.Helper()
	scope := resolver.Scope{Networks: ids, All: len(ids) == 0}
	names := resolver.New(resolver.Config{Store: s.store}) // the guest's proxies, sandboxes and DNS each have one
	var got, byDNS string
	if m := names.Meaning(scope, name); m.Network != nil {
		got = m.Network.Name
	}
	question, _ := new(dns.Msg).SetQuestion(name+".", dns.TypeA).Pack()
	packed, _ := names.AnswerLocally(scope, question)
	if reply := new(dns.Msg); reply.Unpack(packed) == nil && len(reply.Answer) > 0 {
		byDNS = []string{1: "staging", 2: "prod"}[reply.Answer[0].(*dns.A).A.To4()[2]]
	}
	if got != want || byDNS != want {
		s.t.Errorf("%s on %v is on %q, and by DNS on %q; want %q", name, ids, got, byDNS, want)
	}
}

func TestNameStaysWhenItsServiceGoes(t *testing.T) {
	s := newStages(t)
	s.connect("staging", "db", "unused")
	s.connect("prod", "db", "unused", "own")
	s.expect("db", "staging")
	s.connect("staging")
	for _, name := range []string{"db", "DB", "tasks.db", "db.1", "unused"} {
		s.expect(name, "")
		s.expect(name, "", "staging", "prod")
	}
	s.expect("own", "prod")
	s.expect("db.prod", "prod")
	s.expect("db", "prod", "prod")
	s.expect("db", "prod", "prod", "staging")
	const why = "db means db.staging until this guest restarts, and that does not exist now: for the one on network prod write db.prod"
	if m := resolver.New(resolver.Config{Store: s.store}).Meaning(resolver.Scope{All: true}, "db"); m.Away != why {
		t.Errorf("the reason is %q", m.Away)
	}
	s.connect("staging", "db")
	s.expect("db", "staging")
}

func TestNameStaysWhenItsNetworkGoes(t *testing.T) {
	s := newStages(t)
	s.connect("staging", "db", "unused")
	s.connect("prod", "db", "unused")
	s.expect("db", "staging")
	s.keep([]string{"prod"})
	s.expect("db", "")
	s.expect("unused", "")
	s.expect("db", "prod", "prod")
	s.connect("staging-again", "db")
	s.expect("db", "staging")
}

func TestNameStaysWhenAnEarlierNetworkGetsIt(t *testing.T) {
	s := newStages(t)
	s.connect("staging")
	s.connect("prod", "db", "unused")
	s.expect("db", "prod")
	s.connect("staging", "db", "unused")
	s.expect("db", "prod")
	s.expect("unused", "staging")
	s.connect("prod")
	s.expect("db", "")
}

func TestHomesLimitIsDocumented(t *testing.T) {
	claimtest.Documented(t, "guest-homes", directory.MaxHomes)
}
