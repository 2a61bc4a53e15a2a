package cluster

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/moby/moby/api/types/network"

	"github.com/ovnd/ovnd/internal/model/dockerfields"
)

// A manager answers each option of a network that the swarm does not support.
func TestCheckedNetworkOptions(t *testing.T) {
	yes, no := true, false
	samples := map[string]struct {
		req  network.CreateRequest
		want string
	}{
		"network.CreateRequest.Driver":     {network.CreateRequest{Driver: "far"}, `plugin "far" not found`},
		"network.CreateRequest.Scope":      {network.CreateRequest{Scope: "local"}, "cannot downgrade network scope"},
		"network.CreateRequest.EnableIPv4": {network.CreateRequest{EnableIPv4: &no}, "needs IPv4"},
		"network.CreateRequest.EnableIPv6": {network.CreateRequest{EnableIPv6: &yes}, "IPv6 is not available"},
		"network.CreateRequest.ConfigOnly": {network.CreateRequest{ConfigOnly: true}, "configuration-only networks are not supported"},
		"network.CreateRequest.ConfigFrom": {network.CreateRequest{ConfigFrom: &network.ConfigReference{Network: "x"}}, "configuration-only networks are not supported"},
		"network.CreateRequest.Options":    {network.CreateRequest{Options: map[string]string{"com.docker.network.driver.mtu": "x"}}, "com.docker.network.driver.mtu"},
		"network.IPAM.Driver":              {network.CreateRequest{IPAM: &network.IPAM{Driver: "far"}}, `plugin "far" not found`},
		"network.IPAMConfig.AuxAddress": {network.CreateRequest{IPAM: &network.IPAM{Config: []network.IPAMConfig{{
			Subnet: netip.MustParsePrefix("10.9.0.0/24"), AuxAddress: map[string]netip.Addr{"a": netip.MustParseAddr("10.9.0.9")},
		}}}}, "auxiliary addresses are not reserved"},
	}
	for _, name := range dockerfields.SwarmNetwork.Checked() {
		s := samples[name]
		s.req.Name = "n"
		if _, err := checkNetworkRequest(&s.req); s.want == "" || err == nil || !strings.Contains(err.Error(), s.want) {
			t.Errorf("%s: %v, want %q", name, err, s.want)
		}
	}
}
