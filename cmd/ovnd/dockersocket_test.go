//go:build linux

package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// The IDs of smallMachineScript: the node's user, and the machine's ID for the ID 0 of its range.
const nobody, subordinateBase = 65534, 700000 - 1

// TestDockerSocketGroup: with subordinate IDs, the mounted docker.sock is for a container's root and for one group.
// The test stays root, to be the machine's other users too.
func TestDockerSocketGroup(t *testing.T) {
	tier.CI(t)
	lab.Program(t, "curl")
	disk := os.Getenv(smallDiskEnv)
	if disk == "" {
		t.Parallel()
		lab.Program(t, "busybox")
		if _, err := exec.LookPath("newuidmap"); os.Geteuid() != 0 || err != nil {
			t.Skip("this takes root, and newuidmap (package uidmap)")
		}
		dir := shortDir(t)
		disk = filepath.Join(dir, "disk")
		script := "mount -t tmpfs tmpfs /run\n" + smallMachineScript // without the machine's docker.sock
		runAgain(t, "-nmpf", script, dir, nil, "HOME="+disk, "TMPDIR="+disk, smallDiskEnv+"="+disk, "OVND_TEST_ID_FILES=/etc/subuid /etc/subgid")
		return
	}
	n := newRealNodeOf(t, disk, &syscall.Credential{Uid: nobody, Gid: nobody})
	n.load(newTestImages(t).base)
	n.must(withSocket([]string{"container", "run", "-d", "--name", "member", "--user", "1000", "--group-add", "2375"})...)
	n.must(withSocket([]string{"container", "run", "-d", "--name", "plain", "--user", "1000"})...)
	n.must(withSocket([]string{"service", "create", "-d", "--name", "task", "--user", "1000:1000", "--group", "2375"})...)
	n.wantSocketUsers()
	eventually.True(t, "a task in the group gets an answer", func() bool { return n.pingIn("task.1") == "OK" })

	n.end(syscall.SIGKILL)
	// Release 0.11 leaves this, and its containers have mounted the directory.
	shared := filepath.Join(n.state, "run/docker")
	noError(t, os.Chown(shared, nobody, nobody))
	noError(t, os.Chmod(shared, 0o700))
	n.start()
	eventually.True(t, "the container goes on with the next node", func() bool { return n.pingIn("member") == "OK" })
	n.wantSocketUsers()
	n.wantOthersRefused()
}

// withSocket completes a command for a container that waits, with the socket and the machine's curl.
func withSocket(command []string) []string {
	for _, path := range []string{"/usr", "/lib", "/lib64", "/var/run/docker.sock"} {
		if _, err := os.Stat(path); err == nil || strings.HasSuffix(path, ".sock") {
			command = append(command, "--mount", "type=bind,readonly,source="+path+",target="+path)
		}
	}
	return append(command, "base:1", "/bin/sleep", "1000")
}

// curlPing prints the API's answer to a ping. It needs the path of a socket.
var curlPing = []string{"curl", "-s", "-m", "10", "http://node/_ping", "--unix-socket"}

func (n *realNode) pingIn(container string, flags ...string) string {
	return n.run(nil, slices.Concat([]string{"exec"}, flags, []string{container}, curlPing, []string{"/var/run/docker.sock"})...).out
}

func (n *realNode) wantSocketUsers() {
	n.t.Helper()
	if got := n.must("exec", "plain", "/bin/busybox", "stat", "-Lc", "%a %u:%g", "/var/run/docker.sock"); got != "660 0:2375" {
		n.t.Errorf("the socket has the mode and owner %s", got)
	}
	for _, tt := range []struct{ container, user, want string }{
		{"member", "1000", "OK"},
		{"member", "65534:65534", "OK"},
		{"plain", "0", "OK"},
		{"plain", "1000:2375", "OK"},
		{"plain", "1000", ""},
		{"plain", "1000:0", ""},
		{"plain", "999:999", ""},
	} {
		if got := n.pingIn(tt.container, "--user", tt.user); got != tt.want {
			n.t.Errorf("user %s in container %s gets %q, want %q", tt.user, tt.container, got, tt.want)
		}
	}
}

// wantOthersRefused checks that the machine's other users cannot connect. If the modes let them, the API refuses them.
func (n *realNode) wantOthersRefused() {
	run := filepath.Join(n.state, "run")
	own, shared := filepath.Join(run, "ovnd.sock"), filepath.Join(run, "docker/docker.sock")
	inProc := "/proc/" + n.must("container", "inspect", "-f", "{{.State.Pid}}", "member") + "/root"
	inProc += n.must("exec", "member", "/bin/busybox", "readlink", "/var/run/docker.sock")
	ping := func(user *syscall.Credential, socket string) string {
		cmd := exec.Command(curlPing[0], append(slices.Clone(curlPing[1:]), socket)...)
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: user}
		out, _ := cmd.Output() // the callers check it
		return string(out)
	}
	if got := ping(&syscall.Credential{Uid: nobody, Gid: nobody}, inProc); got != "OK" {
		n.t.Errorf("the node's user gets %q at %s", got, inProc)
	}
	sameGroup := &syscall.Credential{Uid: 4242, Gid: nobody}
	sameRange := &syscall.Credential{Uid: subordinateBase + 1000, Groups: []uint32{subordinateBase + 2375}, Gid: nobody} // the IDs of "member"
	want := func(answer string, user *syscall.Credential, sockets ...string) {
		n.t.Helper()
		for _, socket := range sockets {
			if got := ping(user, socket); !strings.Contains(got, answer) || answer == "" && got != "" {
				n.t.Errorf("uid %d gets %q at %s, want %q", user.Uid, got, socket, answer)
			}
		}
	}
	want("", sameGroup, own, shared, inProc)
	want("", sameRange, own, shared, inProc)

	noError(n.t, os.Chmod(n.state, 0o755))
	noError(n.t, os.Chmod(run, 0o755))
	want("", sameGroup, own, shared)
	want("", sameRange, own)
	want("may not use this node", sameRange, shared)

	noError(n.t, os.Chmod(own, 0o666))
	noError(n.t, os.Chmod(shared, 0o666))
	want("may not use this node", sameGroup, own, shared)
	// A container's user may not use the node's own socket either. Tasks do not see it, so the test shows it in the mounted directory.
	noError(n.t, os.Remove(shared))
	noError(n.t, os.Link(own, shared))
	if got, refusal := n.pingIn("member"), fmt.Sprintf("uid %d may not use this node", sameRange.Uid); !strings.Contains(got, refusal) {
		n.t.Errorf("on the node's own socket a container's user gets %q", got)
	}
}
