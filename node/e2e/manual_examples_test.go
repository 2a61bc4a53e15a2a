package e2e

import (
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// exampleImages returns an archive with stand-ins for the images of Redis, netshoot and etcd, which have these programs.
func exampleImages(t *testing.T, programs string) string {
	t.Helper()
	l, tools := newLayer(t), filepath.Join(t.TempDir(), "tools.tar")
	for name := range strings.FieldsSeq(programs) {
		l.programs(lab.Program(t, name))
	}
	l.save(tools, runtime.GOARCH, map[string]v1.Config{"redis:7": {}, "nicolaka/netshoot:latest": {}, "example-etcd:latest": {}})
	return tools
}

// exampleCommands returns the commands of examples/README.md, by directory.
func exampleCommands(t *testing.T) map[string]string {
	t.Helper()
	page, err := os.ReadFile("../../examples/README.md")
	if err != nil {
		t.Fatal(err)
	}
	commands := make(map[string]string)
	for _, row := range regexp.MustCompile(`(?m)^\| \[(\w+)\].* \x60(.+)\x60 \|$`).FindAllStringSubmatch(string(page), -1) {
		commands[row[1]] = row[2]
	}
	return commands
}

// exampleUser returns a user who has a copy of an example and the images of the archives. Its commands run sh instead of ovnd.
func exampleUser(t *testing.T, name string, archives ...string) *node {
	t.Helper()
	n := testUser(t)
	if err := os.CopyFS(filepath.Join(n.home(), name), os.DirFS("../../examples/"+name)); err != nil {
		t.Fatal(err)
	}
	args := []string{"test"}
	for _, archive := range archives {
		args = append(args, "--load", archive)
	}
	n.must(append(args, "--", "true")...)
	n.exe = lab.Program(t, "sh")
	return n
}

// TestExamples runs the commands of examples/README.md, with images of this machine's programs.
func TestExamples(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	commands := exampleCommands(t)
	delete(commands, "cluster") // it has its own tests
	wanted := map[string]string{"swarm": "aes-256-gcm|chacha20-poly1305", "app": "^visit 2$", "nat": "^right-1 .* hello from left$", "sidecar": "^Hello from behind"}
	if len(commands) != len(wanted) {
		t.Fatalf("the page has the examples %q", commands)
	}
	tools := exampleImages(t, "sh sleep ip nft socat redis-server redis-cli")
	for name, want := range wanted {
		t.Run(name, func(t *testing.T) {
			n := exampleUser(t, name, tools, buildBase(t, "busybox:latest"))
			n.wantResult(n.run("-c", "cd "+name+" && "+commands[name]), 0, want)
		})
	}
}

// TestClusterExample: etcd passes the example's test, with the command and the output that the guide shows.
func TestClusterExample(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	lab.Program(t, "curl")
	command, guide := exampleCommands(t)["cluster"], pageSteps(t, "../../docs/guides/clusters.md")[0]
	if strings.TrimSpace(guide.commands) != command {
		t.Errorf("the guide has the command %q, want %q", guide.commands, command)
	}
	n := exampleUser(t, "cluster", exampleImages(t, "etcd etcdctl"))
	r := n.run("-c", "cd cluster && "+command)
	n.wantResult(r, 0, "^PASSED")
	if err := matchSample(guide.sample, r.stdout); err != nil {
		t.Error(err)
	}
}

// TestClusterExampleWithoutVolumes: the example's test notices lost writes.
func TestClusterExampleWithoutVolumes(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	lab.Program(t, "curl")
	n := exampleUser(t, "cluster", exampleImages(t, "etcd etcdctl"))
	r := n.run("-c", "cd cluster && sed -i '/without this line/d' compose.yaml && "+exampleCommands(t)["cluster"])
	n.wantResult(r, 1, `^FAILED: etcd\.1 has only \d+ of \d+ acknowledged writes$`)
}
