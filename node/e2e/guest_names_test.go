package e2e

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestNameMeansOneThing: two networks have a db. Every command takes that of the first network, and
// none takes the other while the first has no task.
func TestNameMeansOneThing(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	lab.Program(t, "curl")
	hosts, addrs := oneMachine(t)
	m := newNode(t, hosts[0], "n1", addrs[0]).up()
	for _, network := range []string{"prod", "staging"} {
		m.must("network", "create", "--attachable", network)
		m.serve(network+"_db", "--network", "name="+network+",alias=db", "ovnd/whoami")
	}
	both := []string{"--network", "staging", "--network", "prod"}
	invitation := m.must(append([]string{"invite", "create", "-q", "team"}, both...)...)
	ways := map[string]func() result{}
	addWays := func(n *node, options ...string) {
		with := func(command string, args ...string) []string { return slices.Concat([]string{command}, options, args) }
		ways[n.name+" run"] = func() result { return n.run(curlAfter("http://db/", with("run", "--")...)...) }
		ways[n.name+" nc"] = func() result {
			return n.runWith(strings.NewReader("GET / HTTP/1.0\r\n\r\n"), with("nc", "db", "80")...)
		}
	}
	addWays(m, both...)
	for name, env := range map[string]string{"linux": "OVND_GUEST_ONLY=", "portable": "OVND_GUEST_ONLY=1"} {
		g := newNode(t, hosts[0], name, "")
		g.env = []string{env}
		g.start("up", "--foreground", "--hostname", name, "--join", invitation)
		g.waitReady()
		addWays(g)
	}
	waitAll := func(want string) {
		for way, ask := range ways {
			eventually.NoError(m.t, fmt.Sprintf("%s reaches %q", way, want), func() error {
				r := ask()
				if strings.Contains(r.stdout, "prod_db") {
					t.Fatalf("%s has reached production: %+v", way, r)
				}
				if line(r.stdout, "service") != want {
					return fmt.Errorf("%+v", r)
				}
				return nil
			})
		}
	}
	waitAll("staging_db")
	for _, way := range []string{"n1 nc", "linux nc", "portable nc", "portable run"} {
		if r := ways[way](); !strings.Contains(r.stderr, "db.prod") {
			t.Errorf("%s does not warn of the other db: %+v", way, r)
		}
	}
	m.must("service", "scale", "staging_db=0")
	m.waitPrints("", "service", "ps", "-q", "staging_db")
	waitAll("")
}
