package observe

import (
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/diagnose"
	"github.com/ovnd/ovnd/internal/flow/firewall"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/policy"
)

func flowTo(to, proto string, port uint16, sources ...string) types.Flow {
	return types.Flow{To: to, ToKind: types.FlowService, FromKind: types.FlowOutside, Proto: proto, Port: port, Sources: sources}
}

func TestSuggestion(t *testing.T) {
	s := newSuggestion(policy.State{Services: map[string]*policy.Service{
		"1": {Name: "shop_db", Stack: "shop", Labels: map[string]string{"ovnd.allow.all": "any"}},
		"2": {Name: "shop_api", Stack: "shop"}, "3": {Name: "shop_any", Stack: "shop"}, "4": {Name: "api"},
	}}, false)
	unsure, probe := flowTo("shop_db", "tcp", 7), flowTo("shop_any", "tcp", 80, "api")
	unsure.From, unsure.OpenerUnknown, probe.Probe = "guest:bob", true, true
	for _, f := range []types.Flow{
		flowTo("shop_db", "tcp", 5432, "shop_api", "shop_db", "invite:dba", "shop_any"),
		flowTo("shop_db", "tcp", 5432, "shop_api", "any", "*", "0.0.0.0/0", "a,b", "a\nb"),
		flowTo("shop_db", "tcp", 9187, "api"), flowTo("shop_db", "udp", 0, "scanner"),
		flowTo("shop_api", "tcp", 80), flowTo("removed", "tcp", 80, "api"), unsure, probe,
		flowTo("api", "udp", 8125, "shop_api", "nodes"),
		flowTo("api", "tcp", 30010, "nodes"), flowTo("api", "tcp", 30020, "nodes"), flowTo("api", "tcp", 30030, "nodes"),
	} {
		s.add(f)
	}
	var out strings.Builder
	s.print(&out)
	const want = `services:
  api:
    deploy:
      labels:
        ovnd.allow.all: "" # no client on its networks was seen
  db:
    deploy:
      labels:
        ovnd.allow.5432: "api, invite:dba, shop_any"
        ovnd.allow.9187: "service:api"
        ovnd.allow.all: "" # in place of the service's current rule
        # Left out: "guest:bob" at port 7, because the log does not know who opened the connection
        # Left out: "scanner" at many ports, which the log does not list
---
# Services of no stack: "ovnd service update --label-add KEY=VALUE SERVICE" sets a label.
services:
  api:
    deploy:
      labels:
        ovnd.allow.29983-30057: "nodes" # changing ports: compare the range with the server's settings
        ovnd.allow.8125/udp: "nodes, shop_api"
`
	if _, got, _ := strings.Cut(out.String(), "\n"); got != want || len(s.warnings) != 1 {
		t.Error(&out, s.warnings)
	}
}

func TestSuggestionKeepsPublishedPortsAsTheyAre(t *testing.T) {
	web := &policy.Service{Name: "web", Subnets: []netip.Prefix{}, Labels: map[string]string{"ovnd.allow.9000": "192.0.2.1"}}
	s := newSuggestion(policy.State{Services: map[string]*policy.Service{"1": web}}, false)
	for _, port := range []uint16{80, 81, 443, 9000} {
		s.published["web"] = append(s.published["web"], policy.Ports{Protocol: diagnose.ProtocolOf("tcp"), First: port, Last: port})
	}
	s.add(flowTo("web", "tcp", 443, "nodes"))
	got := strings.Join(s.ruleLines(web), "\n")
	for _, want := range []string{`ovnd.allow.80-81: "outside"`, `ovnd.allow.443: "nodes, outside"`, `ovnd.allow.9000: "192.0.2.1/32"`} {
		if !strings.Contains(got, want) {
			t.Errorf("the labels lack %s:\n%s", want, got)
		}
	}
}

// A randomSwarm has stacks whose names are easily confused, and one client of each kind. IDs are names.
type randomSwarm struct {
	policy.State
	labels  map[string]map[string]string // by service
	sources map[string]netip.Addr        // by the name in the flow log
}

func newRandomSwarm(r *rand.Rand) *randomSwarm {
	s := &randomSwarm{labels: make(map[string]map[string]string), sources: make(map[string]netip.Addr)}
	s.Services, s.Owners = make(map[string]*policy.Service), make(map[string]*policy.Owner)
	add := func(source string, o policy.Owner) {
		s.sources[source] = netip.AddrFrom4([4]byte{10, 0, 0, byte(len(s.Owners) + 1)})
		o.Addrs = map[string]netip.Addr{"net": s.sources[source]}
		s.Owners[source] = &o
	}
	add("nodes", policy.Owner{Kind: policy.KindContainer})
	add("invite:db", policy.Owner{Kind: policy.KindGuest, Invitation: "db"})
	for range 2 + r.IntN(8) {
		stack, short := pick(r, "", "a", "b", "a_b"), pick(r, "db", "Web", "any", "nodes", "a_db", "b_db", "no", "007")
		name := strings.TrimPrefix(stack+"_"+short, "_")
		if s.Services[name] == nil {
			s.labels[name] = map[string]string{policy.LabelStack: stack, pick(r, "x", "ovnd.allow.all", "ovnd.allow.80/tcp"): "any"}
			s.Services[name] = policy.NewService(name, s.labels[name])
			add(policy.SourceOfService(name), policy.Owner{Kind: policy.KindTask, ServiceID: name})
		}
	}
	return s
}

func pick[T any](r *rand.Rand, among ...T) T { return among[r.IntN(len(among))] }

// deploy adds the labels of a suggestion to the services, as a second stack file does.
func (s *randomSwarm) deploy(t *testing.T, suggested string) {
	for document := range strings.SplitSeq(suggested, "---\n") {
		var file struct {
			Services map[any]struct {
				Deploy struct{ Labels map[string]string }
			}
		}
		if err := yaml.Unmarshal([]byte(document), &file); err != nil {
			t.Fatal(err)
		}
		prefix := ""
		if rest, ok := strings.CutPrefix(document, `# Stack "`); ok {
			prefix = rest[:strings.Index(rest, `"`)] + "_"
		}
		for short, service := range file.Services {
			name := prefix + short.(string)
			maps.Copy(s.labels[name], service.Deploy.Labels)
			s.Services[name] = policy.NewService(name, s.labels[name])
		}
	}
}

// A call is a client's connection to a port of a service.
type call struct {
	source, to, proto string
	port              uint16
}

// The deployed suggestion lets in each client that was seen, and no other. An audit predicts the same.
func TestSuggestionKeepsExactlyTheSeenClients(t *testing.T) {
	fixed := []uint16{53, 80, 5432, 61616}
	for seed := range uint64(300) {
		r := rand.New(rand.NewPCG(seed, 0))
		s, seen := newRandomSwarm(r), make(map[call]bool)
		sources, services := slices.Sorted(maps.Keys(s.sources)), slices.Sorted(maps.Keys(s.Services))
		suggestion, ports := newSuggestion(s.State, false), slices.Clone(fixed)
		for range r.IntN(20) {
			c := call{pick(r, sources...), pick(r, services...), pick(r, "tcp", "udp"), pick(r, fixed...)}
			f := flowTo(c.to, c.proto, c.port, c.source)
			f.Probe = r.IntN(5) == 0
			seen[c] = seen[c] || !f.Probe
			suggestion.add(f)
		}
		changing := call{pick(r, sources...), pick(r, services...), "tcp", 0}
		for range r.IntN(12) {
			c := changing
			c.port = 20000 + uint16(r.IntN(500))
			seen[c], ports = true, append(ports, c.port)
			suggestion.add(flowTo(c.to, c.proto, c.port, c.source))
		}
		for _, name := range services {
			suggestion.include(name)
		}
		var out strings.Builder
		suggestion.print(&out)
		s.deploy(t, out.String())
		if wrong := s.tryAllPairs(ports, seen); wrong != nil {
			t.Fatalf("seed %d: wrong verdict on %+v after\n%s", seed, *wrong, &out)
		}
	}
}

// tryAllPairs returns a call whose verdict differs from want, or nil.
func (s *randomSwarm) tryAllPairs(ports []uint16, want map[call]bool) *call {
	audit := policy.State{Services: make(map[string]*policy.Service)}
	for name, service := range s.Services {
		audit.Services[name] = &policy.Service{Name: name, Stack: service.Stack, Audited: service.Labels}
	}
	enforced, audited := policy.New(s.State), policy.New(audit)
	for to := range s.Services {
		for source, addr := range s.sources {
			for i := range 2 * len(ports) {
				c := call{source, to, []string{"tcp", "udp"}[i%2], ports[i/2]}
				f := firewall.Flow{Protocol: diagnose.ProtocolOf(c.proto), Local: netip.AddrPortFrom(addr, c.port), Remote: netip.AddrPortFrom(addr, 1)}
				allowed := enforced.Decide(&directory.Snapshot{ID: "net"}, to, firewall.Query{Flow: f}) != firewall.Deny
				wanted := want[c] || source == policy.SourceOfService(to)
				if allowed != wanted || audited.WouldDeny(to, source, f.Protocol, c.port) == wanted {
					return &c
				}
			}
		}
	}
	return nil
}

func TestRangeLeavesOutThePortsOfOthers(t *testing.T) {
	used := usedPorts{{"a", 6}: {20000, 20001, 20002, 20003, 20004}, {"b", 6}: {20004, 20005, 20006, 0}, {"c", 6}: {20002, 22}}
	got := make(map[string]string)
	for ports, sources := range used.rules() {
		got[ports.String()] = joinSources(sources)
	}
	if want := map[string]string{"22": "c", "20000-20001": "a, b", "20002": "a, c", "20003-65535": "a, b"}; !maps.Equal(got, want) {
		t.Error(got)
	}
}

// Without its outside addresses a rule would open the published port.
func TestSuggestionKeepsOutsideAddresses(t *testing.T) {
	admin := policy.NewService("admin", map[string]string{"ovnd.allow.80": "web, 10.0.1.7, 192.0.2.1"})
	admin.Subnets = []netip.Prefix{netip.MustParsePrefix("10.0.1.0/24")}
	s := newSuggestion(policy.State{Services: map[string]*policy.Service{"admin": admin}}, false)
	s.include("admin")
	if got := s.labelLines(admin); len(got) != 1 || got[0] != `ovnd.allow.80: "192.0.2.1/32"` {
		t.Errorf("%q", got)
	}
}
