package spec

import (
	"strings"
	"testing"

	swarmapi "github.com/moby/swarmkit/v2/api"
)

func TestPickNetwork(t *testing.T) {
	nets := []*swarmapi.Network{testNetwork("abc1", "one"), testNetwork("abc2", "twin"), testNetwork("abd3", "twin"), testNetwork("xyz4", "abc1")}
	for input, want := range map[string]string{
		"abc1": "abc1", // an ID has priority over another object's name
		"one":  "abc1",
		"abd":  "abd3",
		"twin": "network twin is ambiguous (2 matches found based on name)",
		"ab":   "network ab is ambiguous (3 matches found based on ID prefix)",
		"no":   "network no not found",
		"":     "network  not found",
	} {
		n, err := PickNetwork(nets, input)
		got := ""
		if err != nil {
			got = err.Error()
		} else {
			got = n.ID
		}
		if got != want {
			t.Errorf("%q: %q, want %q", input, got, want)
		}
	}
}

// Networks from a manager that cannot be used are refused with a reason.
func TestNetworkFromAPI(t *testing.T) {
	ok, err := NetworkFromAPI(testNetwork("id", "net"))
	if err != nil || ok.VNI != 4100 || ok.Subnets[0].Gateway.String() != "10.0.4.1" {
		t.Errorf("%+v, %v", ok, err)
	}
	back, err := NetworkFromAPI(NetworkToAPI(ok))
	if err != nil || back.VNI != ok.VNI || back.Subnets[0] != ok.Subnets[0] || back.Name != ok.Name {
		t.Errorf("round trip: %+v, %v", back, err)
	}
	ranged := testNetwork("id", "net")
	ranged.IPAM.Configs[0].Range = "10.0.4.0/28"
	if got, err := NetworkFromAPI(ranged); err != nil || got.IPRange.String() != "10.0.4.0/28" || ok.IPRange.IsValid() {
		t.Errorf("with a range: %+v, %v", got, err)
	}
	for want, edit := range map[string]func(*swarmapi.Network){
		"not allocated": func(n *swarmapi.Network) { n.IPAM = nil },
		"driver":        func(n *swarmapi.Network) { n.DriverState.Name = "macvlan" },
		"encrypted":     func(n *swarmapi.Network) { n.DriverState.Options["encrypted"] = "maybe" },
		// If an allocator loses the option, the network is still encrypted.
		"exclude each other": func(n *swarmapi.Network) {
			n.Spec.DriverConfig = &swarmapi.Driver{Options: map[string]string{"encrypted": ""}}
			n.DriverState.Options["ovnd.vtep.a"] = "192.0.2.1,learn"
		},
		"2 subnets":       func(n *swarmapi.Network) { n.IPAM.Configs = append(n.IPAM.Configs, n.IPAM.Configs[0]) },
		"0 VXLAN IDs":     func(n *swarmapi.Network) { n.DriverState.Options = nil },
		"subnet: netip":   func(n *swarmapi.Network) { n.IPAM.Configs[0].Subnet = "x" },
		"gateway: ParseA": func(n *swarmapi.Network) { n.IPAM.Configs[0].Gateway = "x" },
	} {
		n := testNetwork("id", "net")
		edit(n)
		if _, err := NetworkFromAPI(n); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v", want, err)
		}
	}
	if _, err := NetworkFromAPI(nil); err == nil {
		t.Error("no network accepted")
	}
}

func testNetwork(id, name string) *swarmapi.Network {
	return &swarmapi.Network{
		ID:          id,
		Spec:        swarmapi.NetworkSpec{Annotations: swarmapi.Annotations{Name: name}},
		DriverState: &swarmapi.Driver{Name: "overlay", Options: map[string]string{"com.docker.network.driver.overlay.vxlanid_list": "4100"}},
		IPAM:        &swarmapi.IPAMOptions{Configs: []*swarmapi.IPAMConfig{{Subnet: "10.0.4.0/24", Gateway: "10.0.4.1"}}},
	}
}
