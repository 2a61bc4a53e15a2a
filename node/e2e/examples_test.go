package e2e

import (
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/ovnd/ovnd/internal/testutil/tier"
	"github.com/ovnd/ovnd/lab"
)

// exampleImages returns an archive with stand-ins for the images of Redis and netshoot, which have these programs.
func exampleImages(t *testing.T, programs string) string {
	t.Helper()
	l, tools := newLayer(t), filepath.Join(t.TempDir(), "tools.tar")
	for name := range strings.FieldsSeq(programs) {
		l.programs(lab.Program(t, name))
	}
	l.save(tools, runtime.GOARCH, map[string]v1.Config{"redis:7": {}, "nicolaka/netshoot:latest": {}})
	return tools
}

// TestExamples runs the commands of examples/README.md, with images of this machine's programs.
func TestExamples(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	page, _ := os.ReadFile("../../examples/README.md")
	rows := regexp.MustCompile(`(?m)^\| \[(\w+)\].* \x60(.+)\x60 \|$`).FindAllStringSubmatch(string(page), -1)
	wanted := map[string]string{"swarm": "aes-256-gcm|chacha20-poly1305", "app": "^visit 2$", "nat": "^right-1 .* hello from left$", "sidecar": "^Hello from behind"}
	if len(rows) != len(wanted) {
		t.Fatalf("the page has the examples %q", rows)
	}
	tools := exampleImages(t, "sh sleep ip nft socat redis-server redis-cli")
	for _, row := range rows {
		t.Run(row[1], func(t *testing.T) {
			n := testUser(t)
			if err := os.CopyFS(filepath.Join(n.home(), row[1]), os.DirFS("../../examples/"+row[1])); err != nil {
				t.Fatal(err)
			}
			n.must("test", "--load", tools, "--load", buildBase(t, "busybox:latest"), "--", "true")
			n.exe, n.env = lab.Program(t, "sh"), append(n.env, "PATH="+filepath.Dir(ovndPath)+":"+os.Getenv("PATH"))
			n.wantResult(n.run("-c", "cd "+row[1]+" && "+row[2]), 0, wanted[row[1]])
		})
	}
}
