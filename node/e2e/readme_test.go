package e2e

import (
	"io"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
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
	n := newNode(t, h, "laptop", "192.0.2.11")
	writeProject(t, filepath.Join(n.home(), "ovnd")) // the clone
	r := newReader(t, n)
	r.follow(pageSteps(t, "../../README.md"))
	r.terminal(n.name, false).must("ovnd --state-dir ~/sidecar down; ovnd status; ovnd down")
	tour, _ := quickstartSteps(t)
	r.follow(tour)
}

// TestReadmeDemo compares README's first sample with the output of the demo.
func TestReadmeDemo(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	readme, err := os.ReadFile("../../README.md")
	if err != nil {
		t.Fatal(err)
	}
	_, sample, _ := strings.Cut(string(readme), "```text\n")
	sample, _, _ = strings.Cut(sample, "```")
	if !strings.Contains(sample, "checks passed") {
		t.Fatalf("README's first sample lacks the demo's last line:\n%s", sample)
	}
	output := openTerminal(machinesInLAN("laptop")(t)[0], false).must("ovnd demo")
	if err := matchSample(sample, output); err != nil {
		t.Error(err)
	}
}
