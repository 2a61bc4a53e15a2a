package netmon

import (
	"net/netip"
	"slices"
	"testing"
)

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
