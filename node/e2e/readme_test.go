package e2e

import (
	"io"
	"net/netip"
	"path/filepath"
	"testing"

	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/tarball"

	"github.com/ovnd/ovnd/internal/testutil/tier"
	"github.com/ovnd/ovnd/lab"
)

// writeProject writes a project such as README expects its reader to have.
func writeProject(t *testing.T, dir string) {
	t.Helper()
	lab.Program(t, "make")
	base, err := tarball.ImageFromPath(buildBase(t, buildImage), nil)
	if err != nil {
		t.Fatal(err)
	}
	files, err := io.ReadAll(mutate.Extract(base))
	if err != nil {
		t.Fatal(err)
	}
	writeContext(t, dir, map[string]string{
		"files.tar": string(files), "Dockerfile": "FROM scratch\nADD files.tar /\n", "Makefile": "integration:\n\tovnd compose run --rm db true\n",
		"compose.yml": "services: {db: {build: ., command: sleep 600, stop_grace_period: 0s}}",
	})
}

// TestReadmeCommands follows README and the quickstart like a new user.
func TestReadmeCommands(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	lab.Program(t, "curl")
	l := lab.New(t)
	h, router := l.Host("machine"), l.Host("router")
	l.Veth(1500,
		lab.End{Host: h, Name: "eth0", Addrs: []string{"192.0.2.11/24"}},
		lab.End{Host: router, Name: "eth0", Addrs: []string{"192.0.2.1/24"}})
	h.Route("0.0.0.0/0", "eth0", netip.MustParseAddr("192.0.2.1"))
	n := newNode(t, h, "machine", "192.0.2.11")
	writeProject(t, filepath.Join(n.home(), "ovnd")) // the clone
	r := newReader(t, n)
	r.follow(pageSteps(t, "../../README.md"))
	r.terminal(n.name, false).must("ovnd --state-dir ~/sidecar down; ovnd status; ovnd down")
	r.follow(pageSteps(t, "../../docs/quickstart.md"))
}
