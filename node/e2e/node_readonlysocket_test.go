package e2e

import (
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

const usualSocket = "/var/run/docker.sock"

// callAPI returns the status and the answer of a call that a container makes at a socket.
func (n *node) callAPI(container, socket, method, path string) string {
	n.t.Helper()
	return n.must("exec", container, "curl", "-sS", "-m", "60", "-w", " status %{http_code}", "--unix-socket", socket, "-X", method, "http://api"+path)
}

// expectAccess checks that a container can read at a socket, and whether it can do more.
func (n *node) expectAccess(container, socket string, writes bool) {
	n.t.Helper()
	if got := n.callAPI(container, socket, "GET", "/swarm"); !strings.HasSuffix(got, "status 200") || strings.Contains(got, "SWMTKN") != writes {
		n.t.Errorf("%s may write: %t, and inspects the swarm: %s", container, writes, got)
	}
	if got := n.callAPI(container, socket, "DELETE", "/services/missing"); strings.Contains(got, "mounted read-only") == writes {
		n.t.Errorf("%s may write: %t, and removes a service: %s", container, writes, got)
	}
}

// TestReadOnlySocket has each spelling of the mount, for containers, tasks of images and programs.
func TestReadOnlySocket(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	lab.Program(t, "curl")
	n := singleNode(t)
	n.must("image", "load", "-i", saveImage(t, "team/app:1", runtime.GOARCH))
	run := filepath.Join(n.stateDir, "run")
	const target = "/run/api.sock"
	for _, tt := range []struct {
		name   string
		writes bool
		mount  []string
	}{
		{"writable", true, []string{"-v", usualSocket + ":" + target}},
		{"short", false, []string{"-v", usualSocket + ":" + target + ":z,ro"}},
		{"long", false, []string{"--mount", "type=bind,src=/run//docker.sock,readonly,dst=" + target}},
		{"inherited", false, []string{"--volumes-from", "writable:ro"}},
		{"own", false, []string{"-v", run + "/ovnd.sock:" + target + ":ro"}},
		{"own-writable", true, []string{"-v", run + "/ovnd.sock:" + target}},
		{"shared", false, []string{"-v", run + "/docker/docker.sock:" + target + ":ro"}},
	} {
		n.runIdle(tt.name, tt.mount...)
		n.expectAccess(tt.name, target, tt.writes)
	}
	n.runIdle("directory", "-v", run+":/node:ro")
	n.must("exec", "directory", "sh", "-c", "test ! -e /node/ovnd.sock")
	n.must("exec", "short", "sh", "-c", "for d in /*/.entries/* /*/*/.entries/*; do test -S $d/docker.sock && found=1 && test -w $d && exit 1; done; test $found")

	const password = "--env=PASSWORD=hunter2"
	n.serve("task", password, "--mount=type=bind,ro=true,src="+usualSocket+",dst="+usualSocket, "--entrypoint=sleep", "team/app:1", "10000")
	n.expectAccess("task.1", usualSocket, false)
	for _, path := range []string{"/services", "/tasks", "/containers/task.1/json", "/containers/json", "/configs", "/system/df"} {
		if got := n.callAPI("task.1", usualSocket, "GET", path); !strings.HasSuffix(got, "status 200") || strings.Contains(got, "hunter2") {
			t.Errorf("%s: %s", path, got)
		}
	}
	cli := []string{"exec", "task.1", "ovnd", "-H", "unix://" + usualSocket}
	for _, args := range [][]string{{"service", "ls"}, {"service", "ps", "task"}, {"ps"}} {
		n.mustPrint("task", slices.Concat(cli, args)...)
	}
	n.mustRefuse("mounted read-only", append(cli, "service", "rm", "task")...)

	dir := t.TempDir()
	n.serve("program", "--mount=type=bind,readonly,src="+usualSocket+",dst="+dir+"/api.sock", "host", "sleep", "10000")
	n.expectAccess("program.1", dir+"/api.sock", false)
	n.serve("directory", "--mount=type=bind,readonly,src="+run+",dst="+dir, "host", "sleep", "10000")
	n.expectAccess("directory.1", dir+"/ovnd.sock", false)
}

// TestReadOnlySocketAfterUpgrade: the mounts of tasks that the previous release has started count at once. After a
// downgrade, newer tasks still reach the API.
func TestReadOnlySocketAfterUpgrade(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	lab.Program(t, "curl")
	old := newestRelease(t)
	hosts, addrs := oneMachine(t)
	n := newNode(t, hosts[0], "n1", addrs[0]).upInBackground(old).tolerateAbsence()
	n.must("image", "load", "-i", saveImage(t, "team/app:1", runtime.GOARCH))
	const mount = "--mount=type=bind,src=" + usualSocket + ",dst=" + usualSocket
	n.serve("writer", mount, "--entrypoint=sleep", "team/app:1", "10000")
	n.serve("reader", mount+",readonly", "--entrypoint=sleep", "team/app:1", "10000")
	n.upgrade()
	n.waitSucceeds("service", "ls")
	n.expectAccess("writer.1", usualSocket, true)
	n.expectAccess("reader.1", usualSocket, false)

	n.runIdle("new", mount+",readonly")
	n.replaceBy(old)
	n.waitMentions("reader", "exec", "new", "curl", "-sS", "--unix-socket", usualSocket, "http://api/services")
}
