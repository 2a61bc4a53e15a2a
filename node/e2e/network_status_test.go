package e2e

import (
	"testing"

	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// Inspect counts the addresses of a network, also where this node has no endpoint.
func TestNetworkStatus(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	m := singleNode(t)
	m.must("network", "create", "--driver", "overlay", "--subnet", "10.77.0.0/24", "net")
	inspect := []string{"network", "inspect", "--format", "{{range .Status.IPAM.Subnets}}{{.IPsInUse}} {{.DynamicIPsAvailable}}{{end}}", "net"}
	m.waitPrints("3 253", inspect...) // the network's own address, the gateway and broadcast
	m.must("service", "create", "-d", "--replicas", "0", "--network", "net", "ovnd/whoami")
	m.waitPrints("4 252", inspect...) // and a VIP
}
