package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/ovnd/ovnd/lab"
)

// TestContainerRestarts stops, restarts and removes containers that have a restart
// policy or --rm.
func TestContainerRestarts(t *testing.T) {
	t.Parallel()
	lab.Program(t, "docker")
	hosts, addrs := oneMachine(t)
	n := newNode(t, hosts[0], "n1", addrs[0]).up()
	n.must("image", "load", "-i", saveImage(t, "team/app:1", runtime.GOARCH))

	n.mustDocker("run", "-d", "--rm", "--name", "kept", "--entrypoint", "sleep", "team/app:1", "1000")
	n.mustDocker("restart", "-t", "0", "kept")
	if got := n.mustDocker("inspect", "-f", "{{.State.Status}}", "kept"); got != "running" {
		t.Errorf("a container of --rm is %s after a restart", got)
	}
	filters := func(option string) string {
		status := n.mustDocker("run", "--rm", option, "--entrypoint", "cat", "team/app:1", "/proc/self/status")
		_, count, _ := strings.Cut(status, "Seccomp_filters:\t")
		return count[:1]
	}
	if with, without, privileged := filters("--init"), filters("--security-opt=seccomp=unconfined"), filters("--privileged"); without >= with || privileged != without {
		t.Errorf("a container has %s seccomp filters, an unconfined one %s, a privileged one %s", with, without, privileged)
	}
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
	if got := n.mustDocker("volume", "ls", "-q"); got != volumes {
		t.Errorf("containers that were not created have changed the volumes from %q to %q", volumes, got)
	}

	// The node may not open port 80, and a service uses the first alternative port.
	n.serve("web", "-p", "8080:80", "ovnd/whoami")
	if r := dockerCLI(n, "create", "--name", "low", "-p", "80:80", "--entrypoint", "sleep", "team/app:1", "1000"); !strings.Contains(r.stderr, "Port 80/tcp is published as port 8080") {
		t.Errorf("create says nothing of port 80: %q", r.stderr)
	}
	n.mustDocker("start", "low")
	if got := n.mustDocker("port", "low", "80"); !strings.HasPrefix(got, "0.0.0.0:18080") {
		t.Errorf("port 80 of a container is at %s", got)
	}

	n.mustDocker("run", "-d", "--restart", "always", "--name", "failing", "--entrypoint", "sh", "team/app:1", "-c", "exit 3")
	n.expectDocker("3", "wait", "failing") // ends with a run, although others follow
	n.eventually("the container was restarted twice", func() error {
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

	n.mustDocker("start", "failing")
	n.mustDocker("rm", "-f", "failing", "kept", "low")
	if got := n.mustDocker("ps", "-aq", "--filter", "is-task=false"); got != "" {
		t.Errorf("removed containers are still there: %s", got)
	}
}

// TestContainerMounts mounts files over those that a container gets from its node, and
// executes commands beside one that has mounted a file system.
func TestContainerMounts(t *testing.T) {
	t.Parallel()
	lab.Program(t, "docker")
	hosts, addrs := oneMachine(t)
	n := newNode(t, hosts[0], "n1", addrs[0]).up()
	n.must("image", "load", "-i", saveImage(t, "team/app:1", runtime.GOARCH))

	own := filepath.Join(t.TempDir(), "own")
	if err := os.WriteFile(own, []byte("mine"), 0o644); err != nil {
		t.Fatal(err)
	}
	if got := n.mustDocker("run", "--rm", "-v", own+":/etc/hosts", "-v", own+":/etc/resolv.conf:ro", "--entrypoint", "cat", "team/app:1", "/etc/hosts", "/etc/resolv.conf"); got != "minemine" {
		t.Errorf("the container reads %q", got)
	}
	if b, err := os.ReadFile(own); err != nil || string(b) != "mine" {
		t.Errorf("the mounted file has changed to %q, %v", b, err)
	}
	// The node changes the container's hosts file, not the machine's below the mount.
	etc := t.TempDir()
	if err := os.WriteFile(filepath.Join(etc, "hosts"), []byte("mine"), 0o644); err != nil {
		t.Fatal(err)
	}
	n.mustDocker("run", "-d", "--name", "etc", "-v", etc+":/etc", "--entrypoint", "sleep", "team/app:1", "1000")
	n.mustDocker("network", "create", "late")
	n.mustDocker("network", "connect", "late", "etc")
	address := n.mustDocker("inspect", "-f", "{{.NetworkSettings.Networks.late.IPAddress}}", "etc")
	if got := n.mustDocker("exec", "etc", "cat", "/etc/hosts"); !strings.Contains(got, address+"\t") {
		t.Errorf("/etc/hosts lacks %s: %s", address, got)
	}
	if b, err := os.ReadFile(filepath.Join(etc, "hosts")); err != nil || string(b) != "mine" {
		t.Errorf("the machine's hosts file has changed to %q, %v", b, err)
	}
	n.mustDocker("cp", filepath.Join(etc, "hosts"), "etc:/etc/hosts")
	if got := n.mustDocker("exec", "etc", "cat", "/etc/hosts"); got != "mine" {
		t.Errorf("docker cp to a mounted file: it has %q", got)
	}
	if got := n.mustDocker("run", "--rm", "-e", "HOSTNAME=mine", "--entrypoint", "sh", "team/app:1", "-c", "echo $HOSTNAME"); got != "mine" {
		t.Errorf("HOSTNAME is %q", got)
	}

	n.mustDocker("run", "-d", "--privileged", "--name", "mounts", "--entrypoint", "sh", "team/app:1", "-c", "mount -t tmpfs x /data && echo mounted >/data/file && trap exit TERM && while :; do sleep 0.1; done")
	for _, user := range []string{"root", "app"} {
		if got := n.mustDocker("exec", "-u", user, "mounts", "sh", "-c", "until cat /data/file 2>/dev/null; do sleep 0.1; done; id -un"); got != "mounted\n"+user {
			t.Errorf("exec as %s reads %q", user, got)
		}
	}
	if got := n.mustDocker("exec", "-t", "mounts", "tty"); !strings.HasPrefix(got, "/dev/pts/") {
		t.Errorf("the terminal of exec is %q", got)
	}
	n.mustDocker("pause", "mounts")
	n.mustDocker("kill", "-s", "TERM", "mounts")
	n.eventually("the signal ends the paused container", func() error {
		if got := n.mustDocker("inspect", "-f", "{{.State.Status}}", "mounts"); got != "exited" {
			return fmt.Errorf("it is %s", got)
		}
		return nil
	})
}

// TestContainerDetails compares small things on which programs rely with Docker's.
func TestContainerDetails(t *testing.T) {
	t.Parallel()
	lab.Program(t, "docker")
	hosts, addrs := oneMachine(t)
	n := newNode(t, hosts[0], "n1", addrs[0]).up()
	n.must("image", "load", "-i", saveImage(t, "team/app:1", runtime.GOARCH))

	n.mustDocker("run", "-d", "--name", "removed", "--entrypoint", "sleep", "team/app:1", "1000")
	if r := dockerCLI(n, "exec", "-u", "nobody-such", "removed", "id"); r.code != 126 || !strings.Contains(r.stdout, "unable to find user nobody-such: no matching entries in passwd file") {
		t.Errorf("exec as an unknown user: exit %d: %s%s", r.code, r.stdout, r.stderr)
	}
	// Programs recognise a container by this file. ovnd knows its own ones.
	if got := n.mustDocker("exec", "removed", "sh", "-c", "cat /.dockerenv && ovnd doctor"); !strings.Contains(got, "a container of ovnd") {
		t.Errorf("doctor does not recognise the container: %s", got)
	}
	id := n.mustDocker("inspect", "-f", "{{.Id}}", "removed")
	if got := n.mustDocker("exec", "removed", "cat", "/proc/self/mountinfo"); !strings.Contains(got, " /docker/containers/"+id+"/hostname /etc/hostname ") {
		t.Errorf("programs do not find the container's ID %s in\n%s", id, got)
	}
	if got := n.mustDocker("diff", "removed"); strings.Contains(got, "dockerenv") {
		t.Errorf("a container that has written nothing has changes: %s", got)
	}
	n.mustDocker("rm", "-f", "removed")
	n.mustDocker("run", "-d", "--name", "killed", "--entrypoint", "sleep", "team/app:1", "1000")
	n.mustDocker("kill", "killed")
	for name, want := range map[string]string{"removed": "kill die destroy", "killed": "kill die"} {
		events := n.mustDocker("events", "--since", "10m", "--until=-1s", "--filter", "container="+name, "--filter", "event=kill",
			"--filter", "event=die", "--filter", "event=destroy", "--format", "{{.Action}}")
		if got := strings.Join(strings.Fields(events), " "); got != want {
			t.Errorf("events of the container %s: %s, want %s", name, got, want)
		}
	}

	if got := n.mustDocker("inspect", "-f", "{{.HostConfig.MaskedPaths}} {{.HostConfig.ReadonlyPaths}}", "killed"); !strings.HasPrefix(got, "[/proc/acpi ") || !strings.HasSuffix(got, " /proc/sysrq-trigger]") {
		t.Errorf("inspect shows the protected paths %s", got)
	}
	// The working folder exists before the container has run.
	early := filepath.Join(t.TempDir(), "early")
	if err := os.WriteFile(early, []byte("copied"), 0o644); err != nil {
		t.Fatal(err)
	}
	n.mustDocker("create", "--name", "early", "-w", "/new/folder", "--entrypoint", "cat", "team/app:1", "early")
	n.mustDocker("cp", early, "early:/new/folder/")
	if got := n.mustDocker("start", "-a", "early"); got != "copied" {
		t.Errorf("a file that was copied into the working folder has %q", got)
	}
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
	if r := dockerCLI(n, "create", "--ipc", "container:killed", "team/app:1"); !strings.Contains(r.stderr, "cannot join the IPC namespace") {
		t.Errorf("--ipc container: exit %d: %s", r.code, r.stderr)
	}

	r := dockerCLI(n, "run", "--name", "nobody", "--user", "nobody-such", "team/app:1")
	if want := "response from daemon: unable to find user nobody-such: no matching entries in passwd file\n"; r.code != 125 || !strings.Contains(r.stderr, want) {
		t.Errorf("run as an unknown user: exit %d: %s", r.code, r.stderr)
	}
	if got := n.mustDocker("inspect", "-f", "{{.State.Status}} {{.State.ExitCode}}", "nobody"); got != "created 128" {
		t.Errorf("a container of an unknown user is %s", got)
	}
}
