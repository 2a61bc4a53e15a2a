package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestContainerRestarts creates, stops, restarts and removes containers that have a restart
// policy or --rm.
func TestContainerRestarts(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	lab.Program(t, "docker")
	nodeWithImage(t).runSubtests(
		subtest{"restart with --rm", testRestartKeepsContainer},
		subtest{"one name for many", testConcurrentCreate},
		subtest{"port 80", testContainerPort80},
		subtest{"restart policy", testStopEndsRestarts},
		subtest{"removal by force", testForcedRemoval},
	)
}

func testRestartKeepsContainer(_ *testing.T, n *node) {
	n.runIdle("kept", "--rm")
	n.mustDocker("restart", "-t", "0", "kept")
	n.expectDocker("running", "inspect", "-f", "{{.State.Status}}", "kept")
}

func testConcurrentCreate(t *testing.T, n *node) {
	volumes := n.mustDocker("volume", "ls", "-q") // that of the container which runs
	var created atomic.Int32
	var twins sync.WaitGroup
	for range 8 {
		twins.Go(func() {
			if dockerCLI(n, "create", "--name", "twin", "-v", "/data", "team/app:1").code == 0 {
				created.Add(1)
			}
		})
	}
	twins.Wait()
	if created.Load() != 1 {
		t.Errorf("%d containers have one name", created.Load())
	}
	n.mustDocker("rm", "-v", "twin")
	n.expectDocker(volumes, "volume", "ls", "-q") // containers that were not created leave none
}

func testContainerPort80(t *testing.T, n *node) {
	needsOrdinaryUser(t, "root may open port 80")
	// The node may not open port 80, and a service uses the first alternative port.
	n.serve("web", "-p", "8080:80", "ovnd/whoami")
	if r := dockerCLI(n, "create", "--name", "low", "-p", "80:80", "--entrypoint", "sleep", "team/app:1", "1000"); !strings.Contains(r.stderr, "Port 80/tcp is published as port 18080") {
		t.Errorf("create says nothing of port 80: %q", r.stderr)
	}
	n.mustDocker("start", "low")
	if got := n.mustDocker("port", "low", "80"); got != n.addr+":18080" {
		t.Errorf("port 80 of a container is at %s", got)
	}
}

func testStopEndsRestarts(t *testing.T, n *node) {
	n.mustDocker("run", "-d", "--restart", "always", "--name", "failing", "--entrypoint", "sh", "team/app:1", "-c", "exit 3")
	n.expectDocker("3", "wait", "failing") // ends with a run, although others follow
	eventually.NoError(n.t, "the container was restarted twice", func() error {
		if got := n.mustDocker("inspect", "-f", "{{.RestartCount}}", "failing"); got == "0" || got == "1" {
			return fmt.Errorf("restarted %s times", got)
		}
		return nil
	})
	n.mustDocker("stop", "failing")
	// If it was running, the signal has ended it.
	state := n.mustDocker("inspect", "-f", "{{.State.Status}} {{.State.ExitCode}}", "failing")
	if state != "exited 3" && state != "exited 143" {
		t.Errorf("after stop the container is %s", state)
	}
}

// testForcedRemoval removes the containers of the subtests before it.
func testForcedRemoval(_ *testing.T, n *node) {
	n.mustDocker("start", "failing")
	n.mustDocker(append([]string{"rm", "-f"}, strings.Fields(n.mustDocker("ps", "-aq", "--filter", "is-task=false"))...)...)
	n.expectDocker("", "ps", "-aq", "--filter", "is-task=false")
}

// TestContainerMounts mounts files over those that a container gets from its node, and
// executes commands beside one that has mounted a file system.
func TestContainerMounts(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	lab.Program(t, "docker")
	nodeWithImage(t).runSubtests(
		subtest{"over the hosts file", testMountOverHosts},
		subtest{"over the directory of the hosts file", testMountOverEtc},
		subtest{"exec sees the mounts of the command", testExecSeesMounts},
		subtest{"a signal ends a paused container", testSignalWhilePaused},
	)
}

func testMountOverHosts(t *testing.T, n *node) {
	own := readableFile(t, "own", "mine")
	n.expectDocker("minemine", "run", "--rm", "-v", own+":/etc/hosts", "-v", own+":/etc/resolv.conf:ro", "--entrypoint", "cat", "team/app:1", "/etc/hosts", "/etc/resolv.conf")
	if b, err := os.ReadFile(own); err != nil || string(b) != "mine" {
		t.Errorf("the mounted file has changed to %q, %v", b, err)
	}
}

// testMountOverEtc: the node changes the container's hosts file, not the machine's below the
// mount.
func testMountOverEtc(t *testing.T, n *node) {
	hosts := readableFile(t, "hosts", "mine")
	n.runIdle("etc", "-v", filepath.Dir(hosts)+":/etc")
	n.mustDocker("network", "create", "added")
	n.mustDocker("network", "connect", "added", "etc")
	address := n.mustDocker("inspect", "-f", "{{.NetworkSettings.Networks.added.IPAddress}}", "etc")
	if got := n.mustDocker("exec", "etc", "cat", "/etc/hosts"); !strings.Contains(got, address+"\t") {
		t.Errorf("/etc/hosts lacks %s: %s", address, got)
	}
	if b, err := os.ReadFile(hosts); err != nil || string(b) != "mine" {
		t.Errorf("the machine's hosts file has changed to %q, %v", b, err)
	}
	n.mustDocker("cp", hosts, "etc:/etc/hosts")
	n.expectDocker("mine", "exec", "etc", "cat", "/etc/hosts")
}

func testExecSeesMounts(t *testing.T, n *node) {
	n.mustDocker("run", "-d", "--privileged", "--name", "mounts", "--entrypoint", "sh", "team/app:1", "-c", "mount -t tmpfs x /data && echo mounted >/data/file && trap exit TERM && while :; do sleep 0.1; done")
	for _, user := range []string{"root", "app"} {
		if got := n.mustDocker("exec", "-u", user, "mounts", "sh", "-c", "until cat /data/file 2>/dev/null; do sleep 0.1; done; id -un"); got != "mounted\n"+user {
			t.Errorf("exec as %s reads %q", user, got)
		}
	}
	if got := n.mustDocker("exec", "-t", "mounts", "tty"); !strings.HasPrefix(got, "/dev/pts/") {
		t.Errorf("the terminal of exec is %q", got)
	}
}

// testSignalWhilePaused uses the container of testExecSeesMounts, which handles SIGTERM.
func testSignalWhilePaused(_ *testing.T, n *node) {
	n.mustDocker("pause", "mounts")
	n.mustDocker("kill", "-s", "TERM", "mounts")
	n.waitDocker("exited", "inspect", "-f", "{{.State.Status}}", "mounts")
}

// TestContainerDetails compares small things on which programs rely with Docker's.
func TestContainerDetails(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	lab.Program(t, "docker")
	nodeWithImage(t).runSubtests(
		subtest{"unknown user", testUnknownUser},
		subtest{"programs recognise the container", testContainerIsRecognised},
		subtest{"events", testKillEvents},
		subtest{"protected paths", testProtectedPathsShown},
		subtest{"working directory", testCopyBeforeStart},
		subtest{"HOSTNAME", testOwnHostnameVariable},
		subtest{"seccomp", testSeccompFilterCount},
		subtest{"IPC namespace", testIPCModes},
	)
}

func testUnknownUser(t *testing.T, n *node) {
	n.runIdle("users")
	if r := dockerCLI(n, "exec", "-u", "nobody-such", "users", "id"); r.code != 126 || !strings.Contains(r.stdout, "unable to find user nobody-such: no matching entries in passwd file") {
		t.Errorf("exec as an unknown user: exit %d: %s%s", r.code, r.stdout, r.stderr)
	}
	r := dockerCLI(n, "run", "--name", "nobody", "--user", "nobody-such", "team/app:1")
	want := regexp.MustCompile(`response from daemon: unable to find user nobody-such: no matching entries in passwd file\.?\n`) // older CLIs add the dot
	if r.code != 125 || !want.MatchString(r.stderr) {
		t.Errorf("run as an unknown user: exit %d: %s", r.code, r.stderr)
	}
	n.expectDocker("created 128", "inspect", "-f", "{{.State.Status}} {{.State.ExitCode}}", "nobody")
}

func testContainerIsRecognised(t *testing.T, n *node) {
	n.runIdle("known")
	// Programs recognise a container by this file. ovnd knows its own ones.
	if got := n.mustDocker("exec", "known", "sh", "-c", "cat /.dockerenv && ovnd doctor"); !strings.Contains(got, "a container of ovnd") {
		t.Errorf("doctor does not recognise the container: %s", got)
	}
	id := n.mustDocker("inspect", "-f", "{{.Id}}", "known")
	if got := n.mustDocker("exec", "known", "cat", "/proc/self/mountinfo"); !strings.Contains(got, " /docker/containers/"+id+"/hostname /etc/hostname ") {
		t.Errorf("programs do not find the container's ID %s in\n%s", id, got)
	}
	if got := n.mustDocker("diff", "known"); strings.Contains(got, "dockerenv") {
		t.Errorf("a container that has written nothing has changes: %s", got)
	}
}

func testKillEvents(_ *testing.T, n *node) {
	n.runIdle("removed")
	n.mustDocker("rm", "-f", "removed")
	n.runIdle("killed")
	n.mustDocker("kill", "killed")
	for name, want := range map[string]string{"removed": "kill\ndie\ndestroy", "killed": "kill\ndie"} {
		n.waitDocker(want, "events", "--since", "1h", "--until=-1s", "--filter", "container="+name, "--filter", "event=kill",
			"--filter", "event=die", "--filter", "event=destroy", "--format", "{{.Action}}")
	}
}

func testProtectedPathsShown(t *testing.T, n *node) {
	n.mustDocker("create", "--name", "protected", "team/app:1")
	if got := n.mustDocker("inspect", "-f", "{{.HostConfig.MaskedPaths}} {{.HostConfig.ReadonlyPaths}}", "protected"); !strings.HasPrefix(got, "[/proc/acpi ") || !strings.HasSuffix(got, " /proc/sysrq-trigger]") {
		t.Errorf("inspect shows the protected paths %s", got)
	}
}

// testCopyBeforeStart: the working directory exists before the container has run.
func testCopyBeforeStart(t *testing.T, n *node) {
	n.mustDocker("create", "--name", "early", "-w", "/new/directory", "--entrypoint", "cat", "team/app:1", "early")
	n.mustDocker("cp", readableFile(t, "early", "copied"), "early:/new/directory/")
	n.expectDocker("copied", "start", "-a", "early")
}

func testOwnHostnameVariable(_ *testing.T, n *node) {
	n.expectDocker("mine", "run", "--rm", "-e", "HOSTNAME=mine", "--entrypoint", "sh", "team/app:1", "-c", "echo $HOSTNAME")
}

func testSeccompFilterCount(t *testing.T, n *node) {
	filters := func(option string) string {
		status := n.mustDocker("run", "--rm", option, "--entrypoint", "cat", "team/app:1", "/proc/self/status")
		_, count, _ := strings.Cut(status, "Seccomp_filters:\t")
		return count[:1]
	}
	if with, without, privileged := filters("--init"), filters("--security-opt=seccomp=unconfined"), filters("--privileged"); without >= with || privileged != without {
		t.Errorf("a container has %s seccomp filters, an unconfined one %s, a privileged one %s", with, without, privileged)
	}
}

func testIPCModes(t *testing.T, n *node) {
	machine, err := os.Stat("/proc/self/ns/ipc")
	if err != nil {
		t.Fatal(err)
	}
	own := strconv.FormatUint(machine.Sys().(*syscall.Stat_t).Ino, 10)
	for mode, shared := range map[string]bool{"private": false, "shareable": false, "host": true} {
		if got := n.mustDocker("run", "--rm", "--ipc", mode, "--entrypoint", "stat", "team/app:1", "-Lc", "%i", "/proc/self/ns/ipc"); (got == own) != shared {
			t.Errorf("--ipc %s: the container's namespace is %s, the machine's %s", mode, got, own)
		}
	}
	n.mustDocker("create", "--name", "ipc", "team/app:1")
	if r := dockerCLI(n, "create", "--ipc", "container:ipc", "team/app:1"); !strings.Contains(r.stderr, "cannot join the IPC namespace") {
		t.Errorf("--ipc container: exit %d: %s", r.code, r.stderr)
	}
}
