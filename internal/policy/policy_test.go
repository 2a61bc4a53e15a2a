package policy

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/firewall"
	"github.com/ovnd/ovnd/internal/label"
	"github.com/ovnd/ovnd/internal/model/directory"
)

const allow, deny, unknown = firewall.Allow, firewall.Deny, firewall.Unknown

// A swarm has one network. Services and owners have their names as IDs.
type swarm struct {
	State
	snap  directory.Snapshot
	addrs map[string]netip.Addr // by owner
}

func newSwarm(labels map[string]string) *swarm {
	s := &swarm{State: State{map[string]*Service{}, map[string]*Owner{}}, snap: directory.Snapshot{ID: "net"}, addrs: map[string]netip.Addr{}}
	for name, node := range map[string]string{"shop_db": "n1", "shop_api": "n2", "shop_web": "n3", "api": "n3", "Monitoring_agent": "n3"} {
		stack, _, _ := strings.Cut(name, "_")
		s.Services[name] = &Service{Name: name, Stack: strings.TrimSuffix(stack, "api")}
		s.add(name, Owner{Kind: KindTask, ServiceID: name, Machine: node, Service: &Service{Name: name, Stack: s.Services[name].Stack}})
	}
	s.Services["shop_db"].Labels = labels
	s.add("container", Owner{Kind: KindContainer, Machine: "n3"})
	s.add("proxy", Owner{Kind: KindProxy, Machine: "n3"})
	s.add("carol", Owner{Kind: KindGuest, Machine: "carol", Invitation: "DBA"})
	s.add("n2", Owner{Kind: KindBalancer, Machine: "n2"})
	s.add("n3", Owner{Kind: KindBalancer, Machine: "n3"})
	s.addrs["outside"] = netip.MustParseAddr("10.0.1.200")
	return s
}

func (s *swarm) add(id string, o Owner) {
	s.addrs[id] = netip.AddrFrom4([4]byte{10, 0, 1, byte(len(s.addrs) + 1)})
	o.Addrs = map[string]netip.Addr{"net": s.addrs[id]}
	s.Owners[id] = &o
}

func (s *swarm) flow(from string, protocol uint8, port uint16) firewall.Flow {
	return firewall.Flow{Protocol: protocol, Local: netip.AddrPortFrom(s.addrs["shop_db"], port), Remote: netip.AddrPortFrom(s.addrs[from], 1)}
}

// allowed returns the owners that reach a port of shop_db.
func (s *swarm) allowed(protocol uint8, port uint16) string {
	var list []string
	for id := range s.addrs {
		if New(s.State).Decide(&s.snap, "shop_db", firewall.Query{Flow: s.flow(id, protocol, port)}) == allow && id != "shop_db" {
			list = append(list, id)
		}
	}
	slices.Sort(list)
	return strings.Join(list, " ")
}

func TestSources(t *testing.T) {
	for sources, want := range map[string]string{
		"":                     "",
		"api":                  "n2 shop_api", // the stack's own
		"shop_api":             "n2 shop_api",
		"*":                    "n2 n3 shop_api shop_web",
		" monitoring_*,\n Web": "Monitoring_agent n3 shop_web",
		"nodes":                "container n3 proxy",
		"invite:dba":           "carol",
		"invite:d*, nothing":   "carol",
		"invite:dev":           "",
		"10.0.1.192/28":        "n2 n3 outside",
		"any":                  "Monitoring_agent api carol container n2 n3 outside proxy shop_api shop_web",
		"api, nonsense:x":      "",
	} {
		if got := newSwarm(map[string]string{"ovnd.allow.80": sources}).allowed(encap.ProtocolTCP, 80); got != want {
			t.Errorf("%q allows %q, want %q", sources, got, want)
		}
	}
}

func TestPorts(t *testing.T) {
	s := newSwarm(map[string]string{"ovnd.allow.80": "invite:dba", "ovnd.allow.8000-8009/UDP": "invite:dba", "ovnd.allow.all": "api"})
	for _, c := range []struct {
		protocol uint8
		port     uint16
		want     bool
	}{{encap.ProtocolTCP, 80, true}, {encap.ProtocolUDP, 80, false}, {encap.ProtocolUDP, 8009, true}, {encap.ProtocolUDP, 8010, false}, {encap.ProtocolTCP, 8000, false}, {encap.ProtocolICMP, 0, false}} {
		if got := s.allowed(c.protocol, c.port); strings.Contains(got, "carol") != c.want || !strings.Contains(got, "shop_api") {
			t.Errorf("protocol %d, port %d allows %q", c.protocol, c.port, got)
		}
	}
}

func TestOwners(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*swarm)
		want   string
	}{
		"a guest in its place": {func(s *swarm) {
			s.add("lease", Owner{Kind: KindReplacement, ServiceID: "shop_api", LendsTo: "carol"})
		}, "carol lease n2 shop_api"},
		"a sidecar":                   {func(s *swarm) { s.Owners["shop_api"].LendsTo = "n3" }, "n2 n3 proxy shop_api"},
		"a balancer without rules":    {func(s *swarm) { s.Owners["n2"].Kind = KindOpenBalancer }, "shop_api"},
		"a removed service that ends": {func(s *swarm) { delete(s.Services, "shop_api") }, "n2 shop_api"},
		"none in the stack":           {func(s *swarm) { delete(s.Services, "shop_api"); delete(s.Owners, "shop_api") }, "api n3"},
		"an address that gossip gives another service": {func(s *swarm) {
			s.snap.Endpoints = s.snap.Endpoints.With(s.addrs["shop_api"], &directory.Endpoint{ServiceID: "shop_web"})
		}, "n2"},
		"an address that gossip gives a container": {func(s *swarm) {
			s.snap.Endpoints = s.snap.Endpoints.With(s.addrs["shop_api"], &directory.Endpoint{Name: "box"})
		}, "n2"},
		"a member that claims the service in gossip": {func(s *swarm) {
			s.snap.Endpoints = s.snap.Endpoints.With(s.addrs["container"], &directory.Endpoint{ServiceID: "shop_api", ServiceName: "shop_api"})
		}, "n2 shop_api"},
	} {
		s := newSwarm(map[string]string{"ovnd.allow.80": "api"})
		c.change(s)
		if got := s.allowed(encap.ProtocolTCP, 80); got != c.want {
			t.Errorf("%s: %q are allowed, want %q", name, got, c.want)
		}
	}
}

// An unknown address waits. If it stays unknown to gossip too, it is an external VTEP's.
func TestUnknownSource(t *testing.T) {
	s := newSwarm(map[string]string{"ovnd.allow.80": "api"})
	decide := func(late bool) firewall.Verdict {
		return New(s.State).Decide(&s.snap, "shop_db", firewall.Query{Flow: s.flow("outside", encap.ProtocolTCP, 80), Late: late})
	}
	got := []firewall.Verdict{decide(false), decide(true)}
	s.snap.Endpoints = s.snap.Endpoints.With(s.addrs["outside"], &directory.Endpoint{})
	if got, want := append(got, decide(true)), []firewall.Verdict{unknown, deny, unknown}; !slices.Equal(got, want) {
		t.Errorf("%v, want %v", got, want)
	}
}

func TestExplain(t *testing.T) {
	s := newSwarm(map[string]string{"ovnd.allow.80-90": "api"})
	for _, c := range []struct {
		from string
		port uint16
		want string
	}{
		{"shop_api", 80, ""},
		{"proxy", 80, "service shop_db does not allow port 80 for nodes: add nodes to its label ovnd.allow.80-90"},
		{"carol", 22, "service shop_db does not allow port 22 for invite:DBA: it needs the label ovnd.allow.22=invite:DBA"},
	} {
		if got := New(s.State).Explain(&s.snap, "shop_db", s.flow(c.from, encap.ProtocolTCP, c.port)); got != c.want {
			t.Errorf("%q, want %q", got, c.want)
		}
	}
}

func TestWarnings(t *testing.T) {
	s := newSwarm(map[string]string{"ovnd.allow.80": "api, apo, invite:dba, invite:dev, nodes", "ovnd.allow.http": "api"})
	s.add("n1", Owner{Kind: KindOpenBalancer, Machine: "n1"})
	p := New(s.State)
	got := p.Warnings(p.Protected()[0], []string{"DBA"})
	if len(got) != 3 || !strings.Contains(got[0], "ovnd.allow.http") || !strings.Contains(got[1], "names apo,") || !strings.Contains(got[2], "names invite:dev,") {
		t.Errorf("%q", got)
	}
	if got := p.Unenforced(); !slices.Equal(got, []string{"shop_db"}) {
		t.Errorf("not enforced: %q", got)
	}
}

func TestInvalidLabels(t *testing.T) {
	for _, label := range []string{
		"ovnd.allow=api", "ovnd.allow.=api", "ovnd.allow_80=api", "ovnd.allowed.80=api", "ovnd.allow.http=api", "ovnd.allow.0=api", "ovnd.allow.70000=api", "ovnd.allow.90-80=api",
		"ovnd.allow.80/sctp=api", "ovnd.allow.all/udp=api", "ovnd.allow.80=nonsense:api", "ovnd.allow.80=invite:", "ovnd.allow.80=10.0.0.0/33", "ovnd.allow.80=fe80::1%eth0",
		`ovnd.allow.80="api"`, "ovnd.allow.80=[api]", "ovnd.allow.80=api;web", "ovnd.allow.80=" + strings.Repeat("a,", maxSources+1),
	} {
		key, value, _ := strings.Cut(label, "=")
		if rules, err := ParseRules(map[string]string{key: value}); err == nil || len(rules) > 0 || !strings.Contains(err.Error(), key) {
			t.Errorf("%.40s: %v, %v; want an error that names the label", label, rules, err)
		}
	}
}

func TestChanges(t *testing.T) {
	a, b := &Service{Name: "a"}, &Service{Name: "b"}
	state := State{Services: map[string]*Service{"a": a}}
	var change State
	change.Merge(State{Services: map[string]*Service{"a": nil, "b": nil}})
	change.Merge(State{Services: map[string]*Service{"b": b}})
	state.Apply(change)
	if len(state.Services) != 1 || state.Services["b"] != b {
		t.Errorf("%v, want only b", state.Services)
	}
}

// A label is refused, or its ports can be written and read again. Either way it protects the service.
func FuzzParseRules(f *testing.F) {
	f.Add("80", "api, invite:dba")
	f.Add("1-2/udp", "10.0.0.0/8 any nodes m*")
	f.Add("all", "")
	f.Fuzz(func(t *testing.T, ports, sources string) {
		labels := map[string]string{label.Allow.Key + ports: sources}
		rules, err := ParseRules(labels)
		if (err == nil) != (len(rules) == 1) {
			t.Fatalf("%v, %v", rules, err)
		}
		allowed := newSwarm(labels).allowed(encap.ProtocolTCP, 80)
		if err != nil {
			if allowed != "" {
				t.Errorf("an invalid label allows %s", allowed)
			}
			return
		}
		if again, err := ParsePorts(rules[0].Ports.String()); again != rules[0].Ports {
			t.Errorf("%v became %v, %v", rules[0].Ports, again, err)
		}
	})
}

func BenchmarkNew(b *testing.B) {
	s := newSwarm(nil)
	for i := range 10_000 {
		id := fmt.Sprint("service", i/10)
		s.Services[id] = &Service{Name: id}
		s.Owners[fmt.Sprint(i)] = &Owner{Kind: KindTask, ServiceID: id, Machine: fmt.Sprint(i % 100), Addrs: map[string]netip.Addr{"net": netip.AddrFrom4([4]byte{10, 1, byte(i >> 8), byte(i)})}}
	}
	for b.Loop() {
		New(s.State)
	}
}

// An audit knows a source by its name, and its addresses only while it has some.
func TestAuditOfAddressesAndRemovedServices(t *testing.T) {
	s := newSwarm(nil)
	s.Services["shop_db"].Audited = map[string]string{"ovnd.allow.80": "job, " + s.addrs["shop_web"].String()}
	p := New(s.State)
	for source, want := range map[string]bool{"shop_web": false, "shop_job": false, "shop_api": true, "10.9.9.9": true} {
		if got := p.WouldDeny("shop_db", source, encap.ProtocolTCP, 80); got != want || p.HasRules("shop_db") {
			t.Errorf("%s would be denied: %t", source, got)
		}
	}
}

func TestPublished(t *testing.T) {
	const all = "192.0.2.1 192.0.2.99 ::ffff:192.0.2.1 2001:db8::1 10.9.0.1"
	for sources, want := range map[string]string{
		"api":                      all,
		"10.0.1.0/28":              all, // on its network
		"any, 192.0.2.1":           all,
		"api, 192.0.2.1":           "192.0.2.1 ::ffff:192.0.2.1",
		"::ffff:192.0.2.99":        "192.0.2.99",
		"2001:DB8::/32 10.0.0.0/8": "2001:db8::1 10.9.0.1",
	} {
		s := newSwarm(map[string]string{"ovnd.allow.80-81": sources})
		s.Services["shop_db"].Subnets = []netip.Prefix{netip.MustParsePrefix("10.0.1.0/24")}
		s.Services["api"].Subnets, s.Services["api"].Audited = s.Services["shop_db"].Subnets, s.Services["shop_db"].Labels
		p := New(s.State)
		for text := range strings.FieldsSeq(all) {
			client, allowed := netip.MustParseAddr(text), slices.Contains(strings.Fields(want), text)
			if p.AllowsPublished("shop_db", client, encap.ProtocolTCP, 80) != allowed || p.WouldDenyPublished("api", client, encap.ProtocolTCP, 80) == allowed {
				t.Errorf("%q: want %t for %s", sources, allowed, client)
			}
			if !p.AllowsPublished("shop_db", client, encap.ProtocolUDP, 80) || !p.AllowsPublished("api", client, encap.ProtocolTCP, 80) {
				t.Errorf("%q: another port, or an audited service, refuses %s", sources, client)
			}
		}
	}
}

// A balancer's flow waits for the news of its client, and outlives the client, but not the rule.
func TestBalancerWithoutClient(t *testing.T) {
	s, now := newSwarm(map[string]string{"ovnd.allow.80": "api"}), time.Now()
	p := New(s.State)
	delete(s.Owners, "shop_api")
	delete(s.Services, "shop_api")
	expect := func(what string, after time.Duration, q firewall.Query, want firewall.Verdict) {
		t.Helper()
		next := New(s.State)
		next.Succeed(p, now.Add(after))
		p, q.Flow = next, s.flow("n2", encap.ProtocolTCP, 80)
		if got := p.Decide(&s.snap, "shop_db", q); got != want {
			t.Errorf("%s: %v, want %v", what, got, want)
		}
	}
	expect("an open flow", 0, firewall.Query{Open: true}, allow)
	s.add("next", Owner{Kind: KindContainer, Machine: "n2"})
	s.Owners["next"].Addrs["net"] = s.addrs["shop_api"]
	expect("its client's address has another owner", 0, firewall.Query{Open: true, Client: s.addrs["shop_api"]}, allow)
	expect("a new flow of that owner", 0, firewall.Query{Client: s.addrs["shop_api"]}, deny)
	expect("a new flow", 0, firewall.Query{}, unknown)
	expect("one that has waited", 0, firewall.Query{Late: true}, deny)
	s.Services["shop_db"] = &Service{Name: "shop_db", Stack: "shop", Labels: map[string]string{"ovnd.allow.80": "web"}}
	expect("another rule", 0, firewall.Query{Open: true}, deny)
	s.Services["shop_db"] = &Service{Name: "shop_db", Stack: "shop", Labels: map[string]string{"ovnd.allow.80": "web, api"}}
	expect("a wider rule", time.Minute, firewall.Query{Open: true}, allow)
	expect("much later", 2*departedTime, firewall.Query{Open: true}, deny)
}

// A node with outdated rules passes on a forbidden client. One that lies names a client of another node.
func TestClientOfBalancer(t *testing.T) {
	s := newSwarm(map[string]string{"ovnd.allow.80": "web"})
	for _, c := range []struct {
		balancer, client string
		open             bool
		want             firewall.Verdict
	}{
		{"n3", "shop_web", false, allow},
		{"n3", "container", false, deny},
		{"n3", "container", true, deny},
		{"n3", "outside", false, unknown},
		{"n2", "shop_web", true, deny},
	} {
		q := firewall.Query{Flow: s.flow(c.balancer, encap.ProtocolTCP, 80), Client: s.addrs[c.client], Open: c.open}
		if got := New(s.State).Decide(&s.snap, "shop_db", q); got != c.want {
			t.Errorf("%+v: %v", c, got)
		}
	}
}
