package addrpool

import (
	"net/netip"
	"slices"
	"strings"
	"testing"
)

// TestChoose checks that new networks do not use the machine's addresses.
func TestChoose(t *testing.T) {
	for _, tc := range []struct{ name, used, want string }{
		{"nothing in the way", "192.168.1.0/24 172.18.0.0/16", "10.0.0.0/8"},
		{"an office that the swarm never reaches", "10.77.0.0/16", "10.0.0.0/8"},
		{"an office at the first subnet", "10.0.0.0/24", "10.128.0.0/9"},
		{"a VPN with all of 10.0.0.0/8", "10.0.0.0/8", "172.24.0.0/13"},
		{"all private addresses", "10.0.0.0/8 172.16.0.0/12 192.168.0.0/16", "100.80.0.0/12"},
		{"and the shared ones", "10.0.0.0/8 172.16.0.0/12 192.168.0.0/16 100.64.0.0/10", "invalid Prefix"},
	} {
		var used []netip.Prefix
		for s := range strings.FieldsSeq(tc.used) {
			used = append(used, netip.MustParsePrefix(s))
		}
		pool, ok := Choose(used)
		if pool.String() != tc.want || ok != pool.IsValid() {
			t.Errorf("%s: %v, %v; want %s", tc.name, pool, ok, tc.want)
		}
	}
}

// TestMachineRoutes checks that the machine's own networks are found.
func TestMachineRoutes(t *testing.T) {
	routes, err := MachineRoutes()
	if err != nil {
		t.Fatal(err)
	}
	if !slices.ContainsFunc(routes, func(p netip.Prefix) bool { return p.Contains(netip.MustParseAddr("127.0.0.1")) }) {
		t.Errorf("no route to the loopback address among %v", routes)
	}
}
