package overlay

import (
	"strings"
	"testing"

	"github.com/moby/moby/api/types/network"

	"github.com/ovnd/ovnd/internal/model/dockerfields"
)

// Clients get an answer for each option of a local network that has no effect.
func TestCheckedNetworkOptions(t *testing.T) {
	no := false
	l := &LocalNetworks{}
	samples := map[string]struct {
		req  network.CreateRequest
		want string
	}{
		"network.CreateRequest.Scope":      {network.CreateRequest{Scope: "global"}, `invalid scope "global"`},
		"network.CreateRequest.EnableIPv4": {network.CreateRequest{EnableIPv4: &no}, "always have IPv4 addresses"},
		"network.CreateRequest.Options": {network.CreateRequest{Options: map[string]string{
			"com.docker.network.bridge.name": "br0",
		}}, "have no effect, because the machine has no bridge device for the network: com.docker.network.bridge.name"},
		"network.IPAM.Driver": {network.CreateRequest{IPAM: &network.IPAM{Driver: "far"}}, `no IPAM driver "far"`},
	}
	for _, name := range dockerfields.LocalNetwork.Checked() {
		s := samples[name]
		got, err := CheckLocalNetwork(&s.req)
		if err == nil && got == "" {
			_, err = l.Create(s.req)
		}
		if err != nil {
			got = err.Error()
		}
		if s.want == "" || !strings.Contains(got, s.want) {
			t.Errorf("%s: %q, want %q", name, got, s.want)
		}
	}
}
