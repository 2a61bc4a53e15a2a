package e2e

import (
	"context"
	"io"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/tarball"

	"github.com/ovnd/ovnd/lab"
)

// shellBlocks returns the shell commands of a page, in order.
func shellBlocks(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	var commands strings.Builder
	for _, block := range regexp.MustCompile("(?s)```sh\n(.*?)```").FindAllStringSubmatch(string(text), -1) {
		commands.WriteString(block[1])
	}
	if commands.Len() == 0 {
		t.Fatalf("%s has no commands", path)
	}
	return commands.String()
}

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

// TestReadmeCommands runs the commands of README and quickstart as they are written,
// one after the other, like a new user. Only git and go are replaced by programs that
// do nothing: the program exists already, and the demo has its own tests.
func TestReadmeCommands(t *testing.T) {
	t.Parallel()
	lab.Program(t, "curl")
	l := lab.New(t)
	h, router := l.Host("machine"), l.Host("router")
	l.Veth(1500,
		lab.End{Host: h, Name: "eth0", Addrs: []string{"192.0.2.11/24"}},
		lab.End{Host: router, Name: "eth0", Addrs: []string{"192.0.2.1/24"}})
	h.Route("0.0.0.0/0", "eth0", netip.MustParseAddr("192.0.2.1"))
	home, err := os.MkdirTemp("", "readme-") //nolint:usetesting // the path of t.TempDir is too long for sockets
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(home) })
	writeProject(t, filepath.Join(home, "ovnd")) // the clone
	run := func(commands string) error {
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
		defer cancel()
		cmd := exec.CommandContext(ctx, "bash", "-c", "set -eEx; git() { :; }; go() { :; }; "+commands)
		cmd.Dir = home
		cmd.Env = []string{"HOME=" + home, "PATH=" + filepath.Dir(ovndPath) + ":" + os.Getenv("PATH")}
		ordinaryUser(cmd)
		out, err := os.Create(filepath.Join(home, "out")) // with a pipe, the test would wait for the nodes
		if err != nil {
			return err
		}
		defer out.Close()
		cmd.Stdout, cmd.Stderr = out, out
		if err = h.Do(cmd.Start); err == nil {
			err = cmd.Wait()
		}
		if text, _ := os.ReadFile(out.Name()); err != nil {
			t.Logf("%s", text)
		}
		return err
	}
	t.Cleanup(func() {
		_ = run("for dir in ~/n1 ~/n2 ~/laptop ~/sidecar ''; do OVND_STATE_DIR=$dir ovnd down || true; done")
	})
	for _, commands := range []string{
		shellBlocks(t, "../../README.md") + "\novnd --state-dir ~/sidecar down\novnd status\novnd down",
		shellBlocks(t, "../../docs/quickstart.md"),
	} {
		if err := run(commands); err != nil {
			t.Fatal(err)
		}
	}
}
