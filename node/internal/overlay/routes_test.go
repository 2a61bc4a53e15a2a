package overlay

import (
	"net/netip"
	"path/filepath"
	"testing"

	"github.com/ovnd/ovnd/internal/model/directory"
)

func prefixes(list ...string) []netip.Prefix {
	var out []netip.Prefix
	for _, s := range list {
		out = append(out, netip.MustParsePrefix(s))
	}
	return out
}

// TestChooseBridge checks that the bridge avoids the addresses of a new VPN, unless
// sandboxes have addresses on the bridge.
func TestChooseBridge(t *testing.T) {
	file := filepath.Join(t.TempDir(), "bridge.json")
	for i, tc := range []struct {
		used  []netip.Prefix
		inUse bool
		want  string
	}{
		{prefixes("172.18.0.0/16"), false, "172.19.0.0/16"},
		{nil, false, "172.19.0.0/16"},
		{prefixes("172.19.4.0/24"), true, "172.19.0.0/16"},
		{prefixes("172.19.4.0/24"), false, "172.18.0.0/16"},
	} {
		got, err := chooseBridge(file, bridgePools(false), nil, tc.used, tc.inUse)
		if err != nil || got.String() != tc.want {
			t.Errorf("start %d: %v, %v; want %s", i+1, got, err, tc.want)
		}
	}
}

// TestMachineReaches checks which of two networks with the same addresses is reached by
// sandboxes that are on neither.
func TestMachineReaches(t *testing.T) {
	addr := netip.MustParseAddr("10.0.0.50")
	device := netip.MustParseAddr("10.0.0.7")
	remote := netip.MustParseAddr("10.0.0.2")
	snap := &directory.Snapshot{ID: "n", Endpoints: directory.MapOf(map[netip.Addr]*directory.Endpoint{
		device: {ID: "e", Addr: device},
		remote: {ID: "r", Addr: remote, VTEP: netip.MustParseAddr("192.0.2.1")},
	})}
	for _, tc := range []struct {
		name   string
		routes []netip.Prefix
		want   bool
	}{
		{"no route", prefixes("10.1.0.0/24"), false},
		{"an office", prefixes("10.0.0.0/24", "10.0.0.51/32"), true},
		{"a home where the machine has the address of another node's task", prefixes("10.0.0.0/24", "10.0.0.2/32"), true},
		{"the device of a sidecar", prefixes("10.0.0.0/24", "10.0.0.7/32"), false},
	} {
		o := &overlayAddrs{routes: tc.routes}
		o.read = o.read.AddDate(3000, 0, 0) // cached
		if got := o.machineReaches(addr, snap); got != tc.want {
			t.Errorf("%s: %v, want %v", tc.name, got, tc.want)
		}
	}
}
