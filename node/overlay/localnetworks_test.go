package overlay

import (
	"log/slog"
	"net/netip"
	"path/filepath"
	"strings"
	"testing"

	"github.com/moby/moby/api/types/network"

	"github.com/ovnd/ovnd/api"
	"github.com/ovnd/ovnd/internal/model/directory"
)

func TestLocalNetworks(t *testing.T) {
	file := filepath.Join(t.TempDir(), "networks.json")
	open := func() *LocalNetworks {
		l, err := openLocalNetworks(slog.New(slog.DiscardHandler), directory.NewStore(), api.NewEventLog(), file, func() (_, _ []netip.Prefix) {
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
	l, err := openLocalNetworks(slog.New(slog.DiscardHandler), store, api.NewEventLog(), filepath.Join(t.TempDir(), "networks.json"), func() (_, _ []netip.Prefix) { return nil, nil })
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
