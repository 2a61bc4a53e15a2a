package apiserver

import (
	"math"
	"net/netip"
	"strings"
	"testing"

	"github.com/moby/moby/api/types/network"

	"github.com/ovnd/ovnd/internal/model/directory"
)

func TestStatusSinceVersion(t *testing.T) {
	c := serve(t, newFakeNode()).httpClient(t)
	for version, want := range map[string]bool{"1.51": false, "1.52": true} {
		if _, _, body := request(t, c, "GET", "/v"+version+"/networks/plain_net", "", ""); strings.Contains(body, `"Status":{`) != want {
			t.Errorf("API %s: %s", version, body)
		}
	}
}

func TestLocalStatus(t *testing.T) {
	prefix, addr := netip.MustParsePrefix, netip.MustParseAddr
	snap := &directory.Snapshot{}
	snap.Endpoints = snap.Endpoints.With(addr("172.20.0.17"), &directory.Endpoint{})
	for _, c := range []struct {
		config     network.IPAMConfig
		used, free uint64
	}{
		{network.IPAMConfig{Subnet: prefix("172.20.0.0/24"), Gateway: addr("172.20.0.1")}, 4, 252},
		{network.IPAMConfig{Subnet: prefix("172.20.0.0/24"), Gateway: addr("172.20.0.1"), IPRange: prefix("172.20.0.16/28")}, 4, 15},
		{network.IPAMConfig{Subnet: prefix("fd00::/64"), Gateway: addr("fd00::1")}, 2, math.MaxUint64 - 1},
		{network.IPAMConfig{Subnet: prefix("fd00::/48"), Gateway: addr("fd00::1")}, 2, math.MaxUint64},
	} {
		got := localStatus(network.IPAM{Config: []network.IPAMConfig{c.config}}, snap).IPAM.Subnets[c.config.Subnet]
		if got.IPsInUse != c.used || got.DynamicIPsAvailable != c.free {
			t.Errorf("%+v: %+v, want %d and %d", c.config, got, c.used, c.free)
		}
	}
}
