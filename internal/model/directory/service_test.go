package directory

import (
	"maps"
	"net/netip"
	"reflect"
	"slices"
	"testing"
)

// backend returns an endpoint of service web at 10.10.0.<host>.
func backend(host byte, change ...func(*Endpoint)) *Endpoint {
	ep := &Endpoint{
		ID:        string('a' + rune(host)),
		Addr:      netip.AddrFrom4([4]byte{10, 10, 0, host}),
		ServiceID: "id-web", ServiceName: "web",
		VIP: netip.MustParseAddr("10.10.0.2"),
	}
	for _, f := range change {
		f(ep)
	}
	return ep
}

func byAddr(eps ...*Endpoint) map[netip.Addr]*Endpoint {
	m := make(map[netip.Addr]*Endpoint, len(eps))
	for _, ep := range eps {
		m[ep.Addr] = ep
	}
	return m
}

// services returns the result of [Services] as Go maps.
func services(eps map[netip.Addr]*Endpoint) (map[string]*Service, map[netip.Addr]*Service) {
	byID, byVIP := Services(MapOf(eps))
	return maps.Collect(byID.All()), maps.Collect(byVIP.All())
}

func draining(ep *Endpoint) { ep.Disabled = true }

func TestServices(t *testing.T) {
	eps := byAddr(
		backend(12),
		backend(9),
		backend(200),
		backend(10, draining),
		backend(11, func(ep *Endpoint) { ep.Pending = true }),
		backend(3, func(ep *Endpoint) { ep.Kind = LoadBalancer }),
		backend(20, func(ep *Endpoint) { ep.ServiceID = "" }),
		backend(30, func(ep *Endpoint) { ep.ServiceID, ep.ServiceName, ep.VIP = "id-rr", "rr", netip.Addr{} }),
	)
	byID, byVIP := services(eps)
	web, rr := byID["id-web"], byID["id-rr"]
	if len(byID) != 2 || web == nil || rr == nil {
		t.Fatalf("services %v, want web and rr", byID)
	}
	if web.Name != "web" || web.VIP != netip.MustParseAddr("10.10.0.2") || rr.VIP.IsValid() {
		t.Errorf("got %+v and %+v, want a VIP for web only", web, rr)
	}
	if len(byVIP) != 1 || byVIP[web.VIP] != web {
		t.Errorf("VIPs %v, want only that of web", byVIP)
	}
	if got := hosts(web.Backends); !reflect.DeepEqual(got, []byte{9, 12, 200}) {
		t.Errorf("backends %v, want 9, 12 and 200", got)
	}
	if got := hosts(web.Draining); !reflect.DeepEqual(got, []byte{10}) {
		t.Errorf("draining backends %v, want 10", got)
	}
}

func hosts(eps []*Endpoint) (last []byte) {
	for _, ep := range eps {
		last = append(last, ep.Addr.As4()[3])
	}
	return last
}

// While an update replaces a service's tasks, their records disagree about the
// service.
func TestServicesConverge(t *testing.T) {
	port := func(published, target uint16) Port { return Port{Published: published, Target: target} }
	with := func(aliases []string, ports ...Port) func(*Endpoint) {
		return func(ep *Endpoint) { ep.Aliases, ep.Ports = aliases, ports }
	}
	noVIP := func(ep *Endpoint) { ep.VIP = netip.Addr{} }
	for _, tc := range []struct {
		name string
		eps  []*Endpoint
		want Service // without the endpoints
	}{
		{
			"ports and aliases join",
			[]*Endpoint{
				backend(9, with([]string{"www", "site"}, port(8080, 80))),
				backend(10, with([]string{"www"}, port(8080, 81), port(80, 80))),
			},
			Service{Aliases: []string{"site", "www"}, Ports: []Port{port(80, 80), port(8080, 80)}},
		},
		{
			"what drains has no say",
			[]*Endpoint{backend(9, draining, with([]string{"old"}, port(1, 1))), backend(10, with([]string{"new"}, port(2, 2)))},
			Service{Aliases: []string{"new"}, Ports: []Port{port(2, 2)}},
		},
		{
			"unless nothing else is left",
			[]*Endpoint{backend(9, draining, with([]string{"old"}, port(1, 1)))},
			Service{Aliases: []string{"old"}, Ports: []Port{port(1, 1)}},
		},
		{
			"the VIP stays while it is used",
			[]*Endpoint{backend(9, noVIP), backend(10, draining)},
			Service{},
		},
	} {
		tc.want.ID, tc.want.Name, tc.want.VIP = "id-web", "web", netip.MustParseAddr("10.10.0.2")
		byID, _ := services(byAddr(tc.eps...))
		got := *byID["id-web"]
		got.Backends, got.Draining, got.claimedVIP = nil, nil, netip.Addr{}
		if !reflect.DeepEqual(got, tc.want) {
			t.Errorf("%s: got %+v, want %+v", tc.name, got, tc.want)
		}
	}
	if target, ok := backend(9, with(nil, port(8080, 81))).Target(port(8080, 80)); target != 81 || !ok {
		t.Errorf("target %d, %t, want the endpoint's own port", target, ok)
	}
	if _, ok := backend(9, with(nil, port(8080, 81))).Target(Port{Published: 8080, Protocol: UDP}); ok {
		t.Error("Target returned a TCP port for UDP")
	}
}

// Two services claim the same VIP, and one claims the address of an endpoint.
func TestServicesContradict(t *testing.T) {
	other := func(id string) func(*Endpoint) { return func(ep *Endpoint) { ep.ServiceID = id } }
	thief := func(ep *Endpoint) { ep.ServiceID, ep.VIP = "id-a", netip.AddrFrom4([4]byte{10, 10, 0, 9}) }
	byID, byVIP := services(byAddr(backend(9, other("id-c")), backend(10, other("id-b")), backend(11, thief)))
	vip := netip.MustParseAddr("10.10.0.2")
	if len(byVIP) != 1 || byVIP[vip] != byID["id-b"] || byID["id-b"].VIP != vip {
		t.Errorf("VIPs %v, want only that of the service with the smaller ID", byVIP)
	}
	if byID["id-c"].VIP.IsValid() || byID["id-a"].VIP.IsValid() {
		t.Errorf("other services have a VIP too: %+v, %+v", byID["id-c"], byID["id-a"])
	}
	if len(byID["id-a"].Backends) != 1 {
		t.Error("service without its VIP has no backend")
	}
}

// The result depends on the endpoints only, not on a map's order.
func TestServicesAreStable(t *testing.T) {
	var eps []*Endpoint
	for host := range byte(100) {
		eps = append(eps, backend(host+10, func(ep *Endpoint) {
			ep.ServiceID = string('a' + rune(host%7))
			ep.ServiceName = string('A' + rune(host%3))
			ep.VIP = netip.AddrFrom4([4]byte{10, 10, 1, host % 5})
			ep.Aliases = []string{string('x' + rune(host%2))}
			ep.Disabled = host%4 == 0
		}))
	}
	first, firstVIPs := services(byAddr(eps...))
	for range 20 {
		byID, byVIP := services(maps.Clone(byAddr(eps...)))
		if !reflect.DeepEqual(byID, first) || !reflect.DeepEqual(byVIP, firstVIPs) {
			t.Fatal("the same endpoints gave different services")
		}
	}
}

func TestProtocolString(t *testing.T) {
	for p, want := range map[Protocol]string{TCP: "tcp", UDP: "udp", SCTP: "sctp", 9: "protocol 9"} {
		if p.String() != want {
			t.Errorf("Protocol(%d) = %q, want %q", uint8(p), p, want)
		}
	}
}

func TestReplacedService(t *testing.T) {
	b := NewBuilder(0)
	check := func(when string, backends, draining []byte) {
		t.Helper()
		var snap Snapshot
		b.Fill(&snap)
		web := snap.Services.At("id-web")
		if !reflect.DeepEqual(hosts(web.Backends), backends) || !reflect.DeepEqual(hosts(web.Draining), draining) {
			t.Errorf("%s: backends %v and draining %v, want %v and %v", when, hosts(web.Backends), hosts(web.Draining), backends, draining)
		}
	}
	program := backend(20, func(ep *Endpoint) { ep.Replaces = true })
	b.Set(backend(9))
	b.Set(backend(10, draining))
	b.Set(program)
	check("replaced", []byte{20}, []byte{9, 10})
	b.Set(backend(11))
	check("with a new task", []byte{20}, []byte{9, 10, 11})
	b.Delete(program.Addr)
	check("restored", []byte{9, 11}, []byte{10})
}

// A task that awaits its listener brings the VIP and its ports, but is only a candidate.
func TestStartingTask(t *testing.T) {
	starting := func(ep *Endpoint) {
		ep.Pending, ep.PendingProtocols, ep.Ports = true, Only(TCP), []Port{{Published: 81}}
	}
	for what, c := range map[string]struct {
		other      *Endpoint
		candidates []byte
	}{
		"beside a backend":        {backend(9), []byte{5, 9}},
		"beside a draining task":  {backend(9, draining), []byte{5}},
		"beside an abandoned one": {backend(9, starting, draining), []byte{5}},
		"beside a replacement":    {backend(9, func(ep *Endpoint) { ep.Replaces = true }), []byte{9}},
	} {
		_, byVIP := services(byAddr(backend(5, starting), c.other))
		s := byVIP[c.other.VIP]
		if s == nil || !reflect.DeepEqual(hosts(s.Candidates()), c.candidates) || len(s.Ports) != 1 || slices.Contains(hosts(s.Backends), 5) {
			t.Errorf("%s: %+v, want the candidates %v and its port", what, s, c.candidates)
		}
	}
}
