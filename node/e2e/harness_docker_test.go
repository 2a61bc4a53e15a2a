package e2e

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// nodeWithImage starts a single node that has the image team/app:1 of saveImage.
func nodeWithImage(t *testing.T) *node {
	t.Helper()
	n := singleNode(t)
	n.must("image", "load", "-i", saveImage(t, "team/app:1", runtime.GOARCH))
	return n
}

// dockerCommand returns the stock CLI for the node's socket, without the settings of the user who runs the tests.
// Tests expect only words and flags that all versions since 20.10 have.
func (n *node) dockerCommand(ctx context.Context, args ...string) *exec.Cmd {
	n.t.Helper()
	cmd := exec.CommandContext(ctx, lab.Program(n.t, "docker"), append([]string{"-H", "unix://" + filepath.Join(n.stateDir, "run", "ovnd.sock")}, args...)...)
	cmd.Env = slices.DeleteFunc(os.Environ(), func(v string) bool { return strings.HasPrefix(v, "DOCKER_") })
	cmd.Env = append(cmd.Env, "DOCKER_CONFIG="+filepath.Join(filepath.Dir(n.stateDir), "docker-config"), "TERM=xterm")
	ordinaryUser(cmd)
	return cmd
}

// dockerCLI runs the stock CLI against the node's socket.
func dockerCLI(n *node, args ...string) result {
	n.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	cmd := n.dockerCommand(ctx, args...)
	var stdout, stderr lockedBuffer
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	_ = cmd.Run() // the exit code says it
	return result{stdout.String(), stderr.String(), cmd.ProcessState.ExitCode()}
}

// mustDocker runs the stock docker command against the node, and returns its output.
func (n *node) mustDocker(args ...string) string {
	n.t.Helper()
	r := dockerCLI(n, args...)
	if r.code != 0 {
		n.t.Fatalf("docker %s: exit %d: %s%s", strings.Join(args, " "), r.code, r.stdout, r.stderr)
	}
	return strings.TrimSpace(r.stdout)
}

// expectDocker fails the test unless a docker command prints want.
func (n *node) expectDocker(want string, args ...string) {
	n.t.Helper()
	if got := n.mustDocker(args...); got != want {
		n.t.Errorf("docker %s prints %q, want %q", strings.Join(args, " "), got, want)
	}
}

// waitDocker repeats a docker command until it succeeds and prints want.
func (n *node) waitDocker(want string, args ...string) {
	n.t.Helper()
	eventually.NoError(n.t, fmt.Sprintf("docker %s prints %q", strings.Join(args, " "), want), func() error {
		if r := dockerCLI(n, args...); r.code != 0 || strings.TrimSpace(r.stdout) != want {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
}

// waitAnswer waits until ovnd/whoami answers a program on the node's machine at a URL.
func (n *node) waitAnswer(url string) {
	n.t.Helper()
	lab.Program(n.t, "curl")
	eventually.NoError(n.t, "an answer at "+url, func() error {
		if r := n.program(nil, "curl", "-sS", "-m", "10", "--noproxy", "*", url); !strings.Contains(r.stdout, "header Host") {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
}

// runIdle starts a container of team/app:1 that does nothing.
func (n *node) runIdle(name string, args ...string) {
	n.t.Helper()
	n.must(slices.Concat([]string{"container", "run", "-d", "--name", name}, args, []string{"--entrypoint", "sleep", "team/app:1", "10000"})...)
}

// readableFile creates a file in a new directory, and returns its path.
func readableFile(t *testing.T, name, content string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), name)
	if err := os.WriteFile(path, []byte(content), 0o644); err != nil { //nolint:gosec // users of containers read it
		t.Fatal(err)
	}
	return path
}
