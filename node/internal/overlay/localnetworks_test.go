package overlay

import (
	"net/netip"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/moby/moby/api/types/network"

	"github.com/ovnd/ovnd/internal/disk/jsonfile"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
)

func TestLocalNetworks(t *testing.T) {
	file := filepath.Join(t.TempDir(), "networks.json")
	open := func() *LocalNetworks {
		l, err := openLocalNetworks(directory.NewStore(), model.NewEventLog(), file, func() (_, _ []netip.Prefix) {
			return nil, []netip.Prefix{netip.MustParsePrefix("172.17.0.0/16")}
		})
		if err != nil {
			t.Fatal(err)
		}
		return l
	}
	l := open()
	create := func(name string, c network.IPAMConfig) (string, error) {
		return l.Create(network.CreateRequest{Name: name, IPAM: &network.IPAM{Config: []network.IPAMConfig{c}}})
	}
	small := network.IPAMConfig{Subnet: netip.MustParsePrefix("10.1.0.0/29"), IPRange: netip.MustParsePrefix("10.1.0.0/30")}
	id, err := create("small", small)
	if err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]network.IPAMConfig{
		"ip-range 10.0.0.0/8 is not in subnet": {Subnet: netip.MustParsePrefix("10.2.0.0/24"), IPRange: netip.MustParsePrefix("10.0.0.0/8")},
		"gateway 10.3.0.1 is not in subnet":    {Subnet: netip.MustParsePrefix("10.2.0.0/24"), Gateway: netip.MustParseAddr("10.3.0.1")},
		"Pool overlaps":                        {Subnet: netip.MustParsePrefix("10.1.0.0/16")},
		"no room for a container":              {Subnet: netip.MustParsePrefix("10.2.0.0/32")},
	} {
		if _, err := create("wrong", c); err == nil || !strings.Contains(err.Error(), name) {
			t.Errorf("%+v: error %v, want %q", c, err, name)
		}
	}
	// The range contains the network's address, the gateway and two more.
	for i, want := range []string{"10.1.0.2/29", "10.1.0.3/29", ""} {
		att, err := l.Acquire(id, strings.Repeat("c", i+1), netip.Addr{})
		if (err != nil) != (want == "") || err == nil && att.Addrs[0].String() != want {
			t.Errorf("container %d has %v, %v, want %q", i, att.Addrs, err, want)
		}
	}
	if err := l.Remove(id); err == nil {
		t.Error("a network with containers was removed")
	}
	if l = open(); len(l.List()) != 4 {
		t.Errorf("after a restart there are %v, want bridge, host, none and small", l.List())
	}
	if err := l.Remove(id); err != nil {
		t.Error(err)
	}
}

// TestLocalNetworkIPv6 assigns containers IPv4 and IPv6 addresses.
func TestLocalNetworkIPv6(t *testing.T) {
	store := directory.NewStore()
	l, err := openLocalNetworks(store, model.NewEventLog(), filepath.Join(t.TempDir(), "networks.json"), func() (_, _ []netip.Prefix) { return nil, nil })
	if err != nil {
		t.Fatal(err)
	}
	yes := true
	auto, err := l.Create(network.CreateRequest{Name: "auto", EnableIPv6: &yes})
	if err != nil {
		t.Fatal(err)
	}
	id, err := l.Create(network.CreateRequest{Name: "six", EnableIPv6: &yes, IPAM: &network.IPAM{Config: []network.IPAMConfig{{
		Subnet: netip.MustParsePrefix("2001:db8:1::/64"), IPRange: netip.MustParsePrefix("2001:db8:1::/96"), Gateway: netip.MustParseAddr("2001:db8:1::ffff"),
	}}}})
	if err != nil {
		t.Fatal(err)
	}
	if n, _ := l.Find("auto"); len(n.IPAM.Config) != 2 || !n.IPAM.Config[1].Subnet.Addr().IsPrivate() || n.IPAM.Config[1].Subnet.Bits() != 64 {
		t.Errorf("without a subnet the network has %+v", n.IPAM.Config)
	}
	if _, err := l.Acquire(auto, "a", netip.MustParseAddr("2001:db8:1::5")); err == nil || !strings.Contains(err.Error(), "does not belong") {
		t.Errorf("an address of another network: %v", err)
	}
	first, err := l.Acquire(id, "a", netip.Addr{}, netip.MustParseAddr("2001:db8:1::f00d"))
	if err != nil || len(first.Addrs) != 2 || first.Addrs[1].String() != "2001:db8:1::f00d/64" {
		t.Fatalf("the first container has %v, %v", first.Addrs, err)
	}
	second, err := l.Acquire(id, "b")
	if err != nil || second.Addrs[1].String() != "2001:db8:1::1/64" {
		t.Errorf("the second container has %v, %v", second.Addrs, err)
	}
	if err := l.setEndpoint(id, directory.Endpoint{ID: "e", SandboxID: "a"}); err != nil {
		t.Fatal(err)
	}
	for _, addr := range first.Addrs {
		if ep := store.Load(id).Endpoints.At(addr.Addr()); ep == nil || ep.Addr != addr.Addr() {
			t.Errorf("at %s there is %+v", addr, ep)
		}
	}
	if err := l.removeEndpoint(id, "e"); err != nil || store.Load(id).Endpoints.Len() != 0 {
		t.Errorf("after the end there are %d endpoints, %v", store.Load(id).Endpoints.Len(), err)
	}
}

func withSubnets(name string, list ...string) network.CreateRequest {
	req := network.CreateRequest{Name: name, IPAM: &network.IPAM{Options: map[string]string{"k": "v"}}}
	for _, p := range prefixes(list...) {
		req.IPAM.Config = append(req.IPAM.Config, network.IPAMConfig{Subnet: p})
	}
	return req
}

func TestRefusedLocalNetworks(t *testing.T) {
	l := newNode(t, "a").o.Local
	must(l.Create(network.CreateRequest{Name: "own"}))
	l.taken = func() (_, _ []netip.Prefix) { return prefixes("0.0.0.0/0"), nil }
	obstruct(t, l.file)
	for want, req := range map[string]network.CreateRequest{
		"predefined host network": {Name: "host"},
		"already exists":          {Name: "own"},
		"belongs to the swarm":    {Ingress: true},
		"want 68 to 65535":        {Options: map[string]string{optionMTU: "67"}},
		"one IPv4 and one IPv6":   withSubnets("two", "10.1.0.0/24", "10.2.0.0/24"),
		"fully subnetted":         {Name: "any"},
		filepath.Base(l.file):     withSubnets("unsaved", "10.1.0.0/24"),
	} {
		wantError(t, errorOf(l.Create(req)), want)
	}
	var names []string
	for _, n := range l.List() {
		names = append(names, n.Name)
	}
	_, found := l.Find("unsaved")
	prints(t, "networks", "[bridge host none own] false false", names, found, l.isGateway(ip("10.1.0.1")))
	wantError(t, errorOf(openLocalNetworks(l.store, l.events, l.file, l.taken)), "this node's own networks")
	wantError(t, errorOf(openLocalNetworks(l.store, l.events, l.file+".new", l.taken)), "fully subnetted")
	for i := len(l.byID); i < maxLocalNetworks; i++ {
		l.byID[strconv.Itoa(i)] = new(localNetwork)
	}
	wantError(t, errorOf(l.Create(network.CreateRequest{Name: "last"})), "already has 1024")
	wantError(t, errorOf(CheckLocalNetwork(&network.CreateRequest{Options: map[string]string{"com.docker.network.bridge.enable_icc": "false"}})), "enable_icc=false")
	wantError(t, errorOf(CheckLocalNetwork(&network.CreateRequest{ConfigOnly: true})), "config")
}

func TestLocalAddressesAreGivenInTurn(t *testing.T) {
	l := newNode(t, "a").o.Local
	for subnet, want := range map[string]string{
		"10.1.0.9/24": "[{10.1.0.0/24 10.1.0.1}] [10.1.0.2/24] [10.1.0.3/24]",
		"10.2.0.0/31": "[{10.2.0.0/31 10.2.0.0}] [10.2.0.1/31] [10.2.0.1/31]",
	} {
		id := must(l.Create(withSubnets(subnet, subnet, "2001:db8::/64"))) // IPv6 is off
		first := must(l.Acquire(id, "box"))
		l.Release(id, "box")
		prints(t, subnet, want, first.Network.Subnets, first.Addrs, must(l.Acquire(id, "box")).Addrs)
		n, _ := l.Find(id)
		equal(t, "maps", []map[string]string{n.Options, n.Labels, n.IPAM.Options}, []map[string]string{{}, {}, {"k": "v"}})
	}
	equal(t, "IPv6 subnet", uniqueLocalSubnet("0123456789abcdef"), prefix("fd01:2345:6789:abcd::/64"))
}

func TestEventsOfLocalNetwork(t *testing.T) {
	l := newNode(t, "a").o.Local
	check(t, l.Remove(must(l.Create(network.CreateRequest{Name: "own"}))))
	past, _, cancel, err := model.Subscribe(l.events)
	check(t, err)
	defer cancel()
	prints(t, "events", "create destroy map[name:own type:bridge]", past[0].Action, past[1].Action, past[1].Actor.Attributes)
}

func TestSavedNetworkWithInvalidMTU(t *testing.T) {
	l := newNode(t, "a").o.Local
	check(t, jsonfile.Save(l.file, []network.Network{{ID: "n", Options: map[string]string{optionMTU: "big"}}}))
	l = must(openLocalNetworks(l.store, l.events, l.file, l.taken))
	wantError(t, errorOf(l.Acquire("n", "box")), "want 68 to 65535")
	wantError(t, errorOf(l.restore("n", "box", nil)), "want 68 to 65535")
}
