package e2e

import (
	"math/rand/v2"
	"testing"

	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// rounds returns how often a test repeats its steps: once, or n times with `make soak`.
func rounds(n int) int {
	if tier.Soaking() {
		return n
	}
	return 1
}

// TestRestartRounds kills and restarts a random node of three, while connections
// between all of them stay open.
func TestRestartRounds(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	nodes := threeTolerantNodes(t, hosts, addrs)
	nodes[0].must("network", "create", "-d", "overlay", "--attachable", "net")
	var agents [3]*sandbox
	for i, n := range nodes {
		agents[i] = n.startAgent("--network", "net", "--name", "a")
	}
	for i, a := range agents {
		a.open(agents[(i+1)%3].addr())
	}
	for round := range rounds(100) {
		victim := rand.IntN(3)
		nodes[victim].kill()
		nodes[victim].up()
		for i, a := range agents {
			if err := a.ask(nil, "exchange"); err != nil {
				t.Fatalf("round %d, after n%d was killed: connection of n%d: %v", round, victim+1, i+1, err)
			}
		}
	}
	for _, n := range nodes {
		t.Logf("%s: %d MB resident", n.name, n.residentMB())
		checkStatus(t, n)
	}
}
