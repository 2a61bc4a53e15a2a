package e2e

import (
	"fmt"
	"runtime"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestUpgradeContainers upgrades a node that has containers in each state, and services. They
// continue, and the new version controls them.
func TestUpgradeContainers(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	replaceWithContainers(t, newestRelease(t), ovndPath)
}

// TestGoBackWithContainers lets the newest release take over the containers of this version.
func TestGoBackWithContainers(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	replaceWithContainers(t, ovndPath, newestRelease(t))
}

func replaceWithContainers(t *testing.T, from, to string) {
	n := nodeWithContainers(t, from)
	before := describeContainers(n)
	n.replaceBy(to)
	n.waitAsBefore(before, func() string { return describeContainers(n) })
	n.runSubtests(
		subtest{"server", testKeptServer},
		subtest{"logs and signals", testKeptTalker},
		subtest{"paused", testKeptPaused},
		subtest{"stopped", testKeptStopped},
		subtest{"restart policy", testKeptRestartPolicy},
		subtest{"automatic removal", testKeptAutoRemove},
		subtest{"services", testKeptServices},
		subtest{"removal", testKeptRemoval},
	)
}

// 0.12 has ignored host_binding_ipv4, so the port moves while "ovnd upgrade" still holds its old socket.
func TestUpgradeMovesPortToItsAddress(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	lab.Program(t, "docker")
	lab.Program(t, "curl")
	hosts, addrs := oneMachine(t)
	n := newNode(t, hosts[0], "n1", addrs[0]).upInBackground(newestRelease(t))
	n.must("image", "load", "-i", saveImage(t, "team/app:1", runtime.GOARCH))
	n.mustDocker("network", "create", "-o", "com.docker.network.bridge.host_binding_ipv4=127.0.0.9", "local")
	n.mustDocker("run", "-d", "--pull", "never", "--name", "server", "--network", "local", "-p", "8077:80", "--entrypoint", "ovnd-whoami", "team/app:1")
	n.upgrade()
	n.waitDocker("127.0.0.9:8077", "port", "server", "80")
	n.waitAnswer("http://127.0.0.9:8077/")
}

// TestUpgradeStateDir starts the new version in the state directory of the previous release, which
// was stopped, as after a reboot.
func TestUpgradeStateDir(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	earlier := newestRelease(t)
	n := nodeWithContainers(t, earlier)
	n.mustDocker("unpause", "paused")
	n.byOwner(earlier, "down")
	n.upInBackground(ovndPath)
	for name, want := range map[string]string{
		"server": "running", "crashing": "running", "talker": "exited", "paused": "exited", "stopped": "exited", "created": "created",
	} {
		n.waitDocker(want, "inspect", "-f", "{{.State.Status}}", name)
	}
	n.runSubtests(
		subtest{"server", testKeptServer},
		subtest{"stopped", testKeptStopped},
		subtest{"services", testKeptServices},
		subtest{"removal", testKeptRemoval},
	)
}

// untilTerm is the end of a script that waits for SIGTERM and then exits with status 7.
const untilTerm = `trap "echo goodbye; exit 7" TERM; echo hello; sleep 10000 & wait`

// nodeWithContainers starts a node in the background, and gives it an image, networks, volumes,
// containers and services.
func nodeWithContainers(t *testing.T, program string) *node {
	t.Helper()
	lab.Program(t, "docker")
	lab.Program(t, "curl")
	hosts, addrs := oneMachine(t)
	n := newNode(t, hosts[0], "n1", addrs[0]).upInBackground(program)
	n.must("image", "load", "-i", saveImage(t, "team/app:1", runtime.GOARCH))
	n.must("network", "create", "-d", "overlay", "--attachable", "net")
	n.mustDocker("network", "create", "local")
	n.must("service", "create", "-d", "--update-monitor", brief, "--name", "app", "--network", "net", "-p", "8080:80",
		"--mount", "type=volume,source=appdata,target=/data", "team/app:1")
	n.must("service", "create", "-d", "--update-monitor", brief, "--name", "program", "--network", "net", "-p", "8081:80", "ovnd/whoami")

	script := func(name, script string, args ...string) {
		t.Helper()
		n.mustDocker(append(args, "--name", name, "--entrypoint", "sh", "team/app:1", "-c", script)...)
	}
	n.mustDocker("create", "--name", "server", "--network", "local", "--network-alias", "web", "-p", "127.0.0.2:8077:80",
		"--restart", "unless-stopped", "-v", "kept:/kept", "--health-cmd", "true", "--health-interval", "1s", "--entrypoint", "ovnd-whoami", "team/app:1")
	n.mustDocker("network", "connect", "net", "server")
	n.mustDocker("start", "server")
	n.mustDocker("exec", "server", "sh", "-c", "echo volume >/kept/file; echo layer >/file")
	script("talker", untilTerm, "run", "-d", "--network", "local")
	n.mustDocker("network", "connect", "net", "talker")
	script("paused", untilTerm, "run", "-d")
	script("temporary", untilTerm, "run", "-d", "--rm")
	script("crashing", "until [ -e /crash$(cat /runs) ]; do sleep 0.2; done; echo again >/runs; exit 1", "run", "-d", "--restart", "always")
	script("stopped", "echo run >>/runs; cat /runs /kept/file; exit 3", "run", "-d", "-v", "kept:/kept:ro")
	script("created", "echo first", "create")
	for _, name := range []string{"talker", "paused", "temporary"} {
		n.waitDocker("hello", "logs", name)
	}
	n.mustDocker("pause", "paused")
	n.mustDocker("wait", "stopped")
	n.waitDocker("healthy", "inspect", "-f", "{{.State.Health.Status}}", "server")
	n.waitPrints("1/1\n1/1", "service", "ls", "--format", "{{.Replicas}}")
	n.waitAnswer("http://127.0.0.2:8080/")
	n.must("exec", "app.1", "sh", "-c", "echo service >/data/file")
	return n
}

// waitAsBefore waits until a description of the containers is an earlier one again.
func (n *node) waitAsBefore(before string, describe func() string) {
	n.t.Helper()
	eventually.NoError(n.t, "the containers are as before", func() error {
		if after := describe(); after != before {
			return fmt.Errorf("they were\n%s\nand are\n%s", before, after)
		}
		return nil
	})
}

// describeContainers returns the facts about all containers that an upgrade must not change.
func describeContainers(n *node) string {
	n.t.Helper()
	const format = `{{.Name}} {{.ID}} {{.Image}} {{.State.Running}} pid={{.State.Pid}} exit={{.State.ExitCode}} started={{.State.StartedAt}}` +
		` restarts={{.RestartCount}} {{.HostConfig.RestartPolicy.Name}} {{json .NetworkSettings.Ports}}` +
		`{{range $name, $n := .NetworkSettings.Networks}} {{$name}}={{$n.IPAddress}}{{end}}` +
		// A task of 0.12 does not list its image's VOLUME.
		`{{range .Mounts}}{{if or (ne .Destination "/kept") (not (index $.Config.Labels "com.docker.swarm.task.id"))}} {{.Destination}}:{{.RW}}{{end}}{{end}}`
	return sortLines(n.mustDocker(append([]string{"inspect", "-f", format}, strings.Fields(n.mustDocker("ps", "-aq"))...)...))
}

func testKeptServer(_ *testing.T, n *node) {
	serves := func() {
		n.waitAnswer("http://127.0.0.2:8077/")
		n.waitDocker("healthy", "inspect", "-f", "{{.State.Health.Status}}", "server")
		n.expectDocker("volume\nlayer", "exec", "server", "cat", "/kept/file", "/file")
		for network, name := range map[string]string{"local": "web", "net": "server"} {
			n.waitDocker("200", append([]string{"run", "--rm", "--network", network, "--entrypoint", "curl", "team/app:1"}, httpStatusOf(name)...)...)
		}
		n.waitDocker("200", append([]string{"exec", "server", "curl"}, httpStatusOf("app")...)...)
	}
	serves()
	n.mustDocker("stop", "server")
	n.expectDocker("exited", "inspect", "-f", "{{.State.Status}}", "server")
	n.mustDocker("start", "server")
	serves()
}

// httpStatusOf returns curl's arguments for printing the status of a host's answer.
func httpStatusOf(host string) []string {
	return []string{"-s", "-m", "10", "--noproxy", "*", "-o", "/dev/null", "-w", "%{http_code}", "http://" + host + "/"}
}

func testKeptTalker(_ *testing.T, n *node) {
	n.expectDocker("hello", "logs", "talker")
	n.waitDocker("200", append([]string{"exec", "talker", "curl"}, httpStatusOf("app")...)...)
	n.mustDocker("stop", "-t", "120", "talker")
	n.expectDocker("exited 7", "inspect", "-f", "{{.State.Status}} {{.State.ExitCode}}", "talker")
	n.mustDocker("start", "talker")
	n.waitDocker("hello\ngoodbye\nhello", "logs", "talker")
}

func testKeptPaused(t *testing.T, n *node) {
	n.waitDocker("paused", "inspect", "-f", "{{.State.Status}}", "paused")
	if r := dockerCLI(n, "exec", "paused", "id"); !strings.Contains(r.stderr, "paused, unpause") {
		t.Errorf("exec in a paused container: %+v", r)
	}
	n.mustDocker("unpause", "paused")
	n.expectDocker("root", "exec", "paused", "id", "-un")
	n.mustDocker("kill", "-s", "TERM", "paused")
	n.expectDocker("7", "wait", "paused")
}

func testKeptStopped(_ *testing.T, n *node) {
	n.expectDocker("run\nvolume", "logs", "stopped")
	n.mustDocker("start", "stopped")
	n.expectDocker("3", "wait", "stopped")
	n.waitDocker("run\nvolume\nrun\nrun\nvolume", "logs", "stopped")
	n.expectDocker("first", "start", "-a", "created")
}

func testKeptRestartPolicy(_ *testing.T, n *node) {
	dockerCLI(n, "exec", "crashing", "sh", "-c", ": >/crash") // the container's end may kill this command
	n.waitDocker("running 1", "inspect", "-f", "{{.State.Status}} {{.RestartCount}}", "crashing")
}

func testKeptAutoRemove(_ *testing.T, n *node) {
	n.mustDocker("stop", "temporary")
	n.waitDocker("", "ps", "-aq", "--filter", "name=temporary")
}

func testKeptServices(_ *testing.T, n *node) {
	serves := func() {
		n.waitAnswer("http://127.0.0.2:8080/")
		n.waitAnswer("http://127.0.0.2:8081/")
		n.waitPrints("service", "exec", "app.1", "cat", "/data/file")
	}
	serves()
	for _, service := range []string{"app", "program"} {
		n.waitMentions("HTTP on", "service", "logs", service)
		n.must("service", "update", "-q", "--force", service)
	}
	serves()
}

// testKeptRemoval removes everything, which only works if nothing counts as in use by mistake.
func testKeptRemoval(_ *testing.T, n *node) {
	n.must("service", "rm", "app", "program")
	n.mustDocker("rm", "-fv", "server", "talker", "paused", "crashing", "stopped", "created")
	n.waitDocker("", "ps", "-aq")
	n.waitDocker("kept", "volume", "rm", "kept")
	n.waitDocker("appdata", "volume", "rm", "appdata")
	n.waitDocker("local", "network", "rm", "local")
	n.waitDocker("net", "network", "rm", "net")
	n.waitSucceeds("image", "rm", "team/app:1")
}
