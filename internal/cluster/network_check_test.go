package cluster

import (
	"encoding/json"
	"net/netip"
	"strings"
	"testing"

	"github.com/moby/moby/api/types/network"
	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/cluster/spec"
	"github.com/ovnd/ovnd/internal/model/directory"
)

func TestCheckIPAM(t *testing.T) {
	prefix := func(s string) (p netip.Prefix) {
		if s != "" {
			p = netip.MustParsePrefix(s)
		}
		return p
	}
	for _, tt := range []struct {
		subnet, ipRange, gateway string
		warnings                 int
		want                     string // part of the error
	}{
		{subnet: "10.10.0.0/16"},
		{subnet: "10.10.19.0/16", warnings: 1},
		{subnet: "10.10.19.0/16", ipRange: "10.10.19.3/24", gateway: "10.10.255.254", warnings: 2},
		{subnet: "10.30.0.0/29"},
		{subnet: "10.30.0.0/30", want: "invalid subnet 10.30.0.0/30: too small"},
		{subnet: "10.30.0.0/24", gateway: "10.31.0.1", want: "invalid gateway 10.31.0.1: parent subnet 10.30.0.0/24 doesn't contain this address"},
		{subnet: "10.30.0.0/24", gateway: "10.30.0.0", want: "invalid gateway 10.30.0.0: it is the network or broadcast address"},
		{subnet: "10.30.0.0/24", gateway: "10.30.0.255", want: "invalid gateway 10.30.0.255: it is the network or broadcast address"},
		{subnet: "10.30.0.0/24", gateway: "fd00::1", want: "invalid gateway fd00::1: parent subnet is an IPv4 block"},
		{gateway: "10.30.0.254", want: "every ip-range or gateway must have a corresponding subnet"},
		{subnet: "10.43.0.0/24", ipRange: "10.44.0.128/25", want: "invalid ip-range 10.44.0.128/25: parent subnet 10.43.0.0/24 doesn't contain ip-range"},
		{subnet: "10.43.0.0/24", ipRange: "10.43.0.0/16", want: "CIDR block is bigger than its parent subnet 10.43.0.0/24"},
		{subnet: "10.43.0.0/24", ipRange: "fd00::/64", want: "invalid ip-range fd00::/64: parent subnet is an IPv4 block"},
		{subnet: "fd00::/64", want: "invalid subnet fd00::/64: the swarm's allocator hands out IPv4 addresses only"},
		{subnet: "224.0.0.0/24", want: "these are not addresses for hosts"},
		{subnet: "127.0.0.0/8", want: "these are not addresses for hosts"},
		{subnet: "0.0.0.0/8", want: "these are not addresses for hosts"},
	} {
		cfg := network.IPAMConfig{Subnet: prefix(tt.subnet), IPRange: prefix(tt.ipRange)}
		if tt.gateway != "" {
			cfg.Gateway = netip.MustParseAddr(tt.gateway)
		}
		warnings, err := checkIPAM(&cfg)
		switch {
		case tt.want == "" && (err != nil || len(warnings) != tt.warnings):
			t.Errorf("%+v: %q, %v", tt, warnings, err)
		case tt.want != "" && (err == nil || !strings.Contains(err.Error(), tt.want)):
			t.Errorf("%+v: error %v, want %q", tt, err, tt.want)
		case err == nil && cfg.Subnet != cfg.Subnet.Masked():
			t.Errorf("%+v: host bits left in %s", tt, cfg.Subnet)
		}
	}
}

func TestCheckCreate(t *testing.T) {
	subnet := &network.IPAM{Config: []network.IPAMConfig{{Subnet: netip.MustParsePrefix("10.10.0.0/16")}}}
	yes, no := true, false
	for _, tt := range []struct {
		req     network.CreateRequest
		want    string // part of the error
		warning string
	}{
		{req: network.CreateRequest{Name: "container:x"}, want: `network name "container:x" is reserved and cannot be created`},
		{req: network.CreateRequest{Name: "x", ConfigOnly: true}, want: "leave out --config-only"},
		{req: network.CreateRequest{Name: "x", EnableIPv4: &no}, want: "needs IPv4"},
		{req: network.CreateRequest{Name: "x", EnableIPv6: &yes}, want: "IPv6 is not available"},
		{req: network.CreateRequest{Name: "x", Scope: "galaxy"}, want: `invalid scope "galaxy"`},
		{req: network.CreateRequest{Name: "x", IPAM: &network.IPAM{Driver: "dhcp"}}, want: `plugin "dhcp" not found`},
		{req: network.CreateRequest{Name: "x", IPAM: &network.IPAM{Config: make([]network.IPAMConfig, 2)}}, want: "a network takes one --subnet"},
		{req: network.CreateRequest{Name: "x", Options: map[string]string{"com.docker.network.driver.overlay.vxlanid_list": "5,6"}}, want: "names 2 VXLAN IDs"},
		{req: network.CreateRequest{Name: "x", IPAM: subnet, Options: map[string]string{"ovnd.vtep.k": "192.0.2.9,ip=10.10.0.200,mac=02:00:00:00:00:01"}}, want: "could get the address 10.10.0.200"},
		{req: network.CreateRequest{Name: "x", IPAM: subnet, Options: map[string]string{"ovnd.vtep.k": "192.0.2.9,ip=10.10.0.1,mac=02:00:00:00:00:01"}}, want: "is the gateway"},
		{req: network.CreateRequest{Name: "x", IPAM: subnet, Options: map[string]string{"ovnd.vtep.k": "192.0.2.9,ip=10.9.0.1,mac=02:00:00:00:00:01"}}, want: "is in no subnet"},
		{req: network.CreateRequest{Name: "x", Options: map[string]string{"ovnd.vtep.k": "192.0.2.9,ip=10.9.0.1,mac=02:00:00:00:00:01"}}, want: "give --subnet"},
		{req: network.CreateRequest{Name: "x", Labels: map[string]string{"ovnd.egress": ""}}, want: "set it on a service"},
	} {
		warnings, err := checkNetworkRequest(&tt.req)
		if tt.want == "" && err != nil || tt.want != "" && (err == nil || !strings.Contains(err.Error(), tt.want)) {
			t.Errorf("%+v: error %v, want %q", tt.req, err, tt.want)
		}
		if got := strings.Join(warnings, "\n"); !strings.Contains(got, tt.warning) {
			t.Errorf("%+v: warnings %q, want %q", tt.req, got, tt.warning)
		}
	}
}

// No request body may cause a panic in Request. Accepted ones are complete.
func FuzzCheckCreate(f *testing.F) {
	f.Add([]byte(`{"Name":"n","Driver":"overlay","IPAM":{"Config":[{"Subnet":"10.10.19.0/16","Gateway":"10.10.0.1","IPRange":"10.10.1.0/24"}]}}`))
	f.Add([]byte(`{"Name":"n","Options":{"com.docker.network.driver.mtu":"1400","ovnd.vtep.a":"192.0.2.1,learn"}}`))
	f.Add([]byte(`{"Name":"n","IPAM":{"Config":[{"Subnet":"::ffff:10.0.0.0/120"}]}}`))
	existing := &swarmapi.Network{
		Spec:        swarmapi.NetworkSpec{Annotations: swarmapi.Annotations{Name: "other"}},
		DriverState: &swarmapi.Driver{Options: map[string]string{directory.OptionVNIs: "4100"}},
		IPAM:        &swarmapi.IPAMOptions{Configs: []*swarmapi.IPAMConfig{{Subnet: "10.0.4.0/24"}}},
	}
	f.Fuzz(func(t *testing.T, body []byte) {
		var req network.CreateRequest
		if json.Unmarshal(body, &req) != nil {
			return
		}
		if _, err := checkNetworkRequest(&req); err != nil {
			return
		}
		if req.Name == "" || req.Driver != spec.OverlayDriver {
			t.Errorf("accepted %+v", req)
		}
		if req.IPAM != nil && len(req.IPAM.Config) > 0 {
			c := req.IPAM.Config[0]
			if len(req.IPAM.Config) > 1 || c.Subnet != c.Subnet.Masked() || !c.Subnet.Addr().Is4() || c.Gateway.IsValid() && !c.Subnet.Contains(c.Gateway) {
				t.Errorf("accepted %+v", c)
			}
		}
		_ = checkNetworkConflicts(&req, []*swarmapi.Network{existing, {ID: "b"}})
	})
}
