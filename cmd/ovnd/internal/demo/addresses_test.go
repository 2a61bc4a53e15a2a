package demo

import (
	"net/netip"
	"testing"
)

func prefixes(list ...string) []netip.Prefix {
	var all []netip.Prefix
	for _, s := range list {
		all = append(all, netip.MustParsePrefix(s))
	}
	return all
}

func TestChooseSubnet(t *testing.T) {
	for _, tc := range []struct {
		name   string
		routes []netip.Prefix
		want   string
	}{
		{"no routes", nil, "10.10.0.0/16"},
		{"Docker's networks", prefixes("172.17.0.0/16", "172.18.0.0/16"), "10.10.0.0/16"},
		{"a VPN in the walk-through's range", prefixes("10.10.3.0/24", "10.20.0.1/32"), "10.30.0.0/16"},
		{"a VPN for 10.0.0.0/8", prefixes("10.0.0.0/8"), "172.30.0.0/16"},
		{"a VPN for 10.0.0.0/8 and 172.16.0.0/12", prefixes("10.0.0.0/8", "172.16.0.0/12"), "192.168.20.0/24"},
		{"a VPN for every private range", prefixes("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16"), "10.10.0.0/16"},
	} {
		if got := chooseSubnet(netip.MustParsePrefix("192.168.10.0/24"), tc.routes).String(); got != tc.want {
			t.Errorf("%s: %s, want %s", tc.name, got, tc.want)
		}
	}
}

// The gateway bridge uses any private subnet that the machine does not use.
func TestInterfacesOfTask(t *testing.T) {
	w := &walk{ingress: netip.MustParsePrefix("10.0.0.0/24"), subnet: netip.MustParsePrefix("10.10.0.0/16")}
	task := func(bridge string, mtu int) []ifaceAnswer {
		return []ifaceAnswer{
			{Name: "lo", MTU: 65536, Addrs: []string{"127.0.0.1/8"}},
			{Name: "eth0", MTU: plainMTU, Addrs: []string{"10.0.0.7/24"}},
			{Name: "eth1", MTU: plainMTU, Addrs: []string{"10.10.0.7/16"}},
			{Name: "eth2", MTU: mtu, Addrs: []string{bridge}},
		}
	}
	for _, tc := range []struct {
		ifaces []ifaceAnswer
		failed int
	}{
		{task("172.18.0.2/16", 1500), 0},
		{task("172.19.0.2/16", 1500), 0},
		{task("192.168.208.2/20", 1500), 0},
		{task("172.18.0.2/16", 1450), 1},
		{task("10.10.0.8/16", 1500), 1},
		{task("198.51.100.2/16", 1500), 1},
		{nil, 3},
	} {
		r := newRunner(nil, 0)
		w.checkInterfaces(&stepRun{r: r, step: &Step{}}, tc.ifaces)
		if r.report.Failed != tc.failed {
			t.Errorf("%+v: %d checks failed, want %d", tc.ifaces, r.report.Failed, tc.failed)
		}
	}
	for bridge, want := range map[string]string{"172.19.0.2/16": "172.19.0.1", "192.168.208.9/20": "192.168.208.1"} {
		if got, err := gateway(task(bridge, 1500)); err != nil || got.String() != want {
			t.Errorf("gateway of %s: %s, %v, want %s", bridge, got, err, want)
		}
	}
	if _, err := gateway(nil); err == nil {
		t.Error("a task without interfaces has a gateway")
	}
}
