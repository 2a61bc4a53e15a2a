package e2e

import (
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/lab"
)

// nodeWithImage starts a single node that has the image team/app:1 of saveImage.
func nodeWithImage(t *testing.T) *node {
	t.Helper()
	hosts, addrs := oneMachine(t)
	n := newNode(t, hosts[0], "n1", addrs[0]).up()
	n.must("image", "load", "-i", saveImage(t, "team/app:1", runtime.GOARCH))
	return n
}

// dockerCLI runs the stock CLI against the node's socket.
func dockerCLI(n *node, args ...string) result {
	n.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	cmd := exec.CommandContext(ctx, "docker", append([]string{"-H", "unix://" + filepath.Join(n.stateDir, "run", "ovnd.sock")}, args...)...)
	var stdout, stderr lockedBuffer
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	ordinaryUser(cmd)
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
	n.eventually(fmt.Sprintf("docker %s prints %q", strings.Join(args, " "), want), func() error {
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
	n.eventually("an answer at "+url, func() error {
		if r := n.program(nil, "curl", "-sS", "-m", "10", "--noproxy", "*", url); !strings.Contains(r.stdout, "header Host") {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
}
