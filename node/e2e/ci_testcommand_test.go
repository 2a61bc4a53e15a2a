package e2e

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"syscall"
	"testing"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/gocmd"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// testUser returns a user of `ovnd test`, whose node never runs. files are in the working directory, each as a
// name and a text.
func testUser(t *testing.T, files ...string) *node {
	t.Helper()
	n := newNode(t, lab.New(t).Host("machine"), "t", "")
	n.env = []string{"TMPDIR=" + n.home(), "XDG_CACHE_HOME=", "PATH=" + filepath.Dir(ovndPath) + ":" + os.Getenv("PATH")}
	for ; len(files) > 0; files = files[2:] {
		if err := os.WriteFile(filepath.Join(n.home(), files[0]), []byte(files[1]), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return n
}

func (n *node) home() string { return filepath.Dir(n.stateDir) }

// testLeftovers returns an error if a run of `ovnd test` has left a directory, or a process in the machine's network namespace.
func (n *node) testLeftovers() error {
	left, _ := filepath.Glob(filepath.Join(n.home(), "ovnd-test-*")) // the patterns are valid
	cached, _ := filepath.Glob(filepath.Join(n.home(), ".ovnd-unpacked-*/*/ovnd-test-*"))
	left = append(left, cached...)
	processes, _ := filepath.Glob("/proc/[0-9]*")
	for _, dir := range processes {
		if env, _ := os.ReadFile(dir + "/environ"); strings.Contains(string(env), "OVND_SWARM_DIR="+n.home()) {
			left = append(left, dir)
		}
	}
	if len(left) > 0 {
		return fmt.Errorf("%q are left", left)
	}
	return nil
}

// wantTest checks the status of a run, that its output matches patterns, and that it has left nothing.
func (n *node) wantTest(r result, code int, patterns ...string) {
	n.t.Helper()
	n.wantResult(r, code, patterns...)
	if err := n.testLeftovers(); err != nil {
		n.t.Error(err)
	}
}

// portsScript needs bash alone. It leaves a process behind, which must not keep the run.
const portsScript = `get() { exec 3<>/dev/tcp/$1/$2 && printf 'GET / HTTP/1.0\r\n\r\n' >&3 && echo "$1:$2 $(grep -a ^service: <&3)"; }
create() { ovnd service create -q --update-monitor 1ms --name "$@" ovnd/whoami >/dev/null; }
create web --network test_default -p 80:80 -p 7:7/udp --constraint node.hostname==node2 &
create pinned --network test_default -p mode=host,target=80,published=8081 --constraint node.hostname==node2 &
create alone -p 8082:80; wait
get localhost 80; get ::1 8081; get web 80; get localhost 8082
exec 4<>/dev/udp/127.0.0.1/7; printf datagram >&4; echo "udp $(head -c 4 <&4)"
get web 99 2>/dev/null; sleep 600 & exit 7`

func TestTestCommand(t *testing.T) {
	t.Parallel()
	n := testUser(t)
	r := n.run("test", "--nodes", "2", "--logs", "logs", "--", lab.Program(t, "bash"), "-c", portsScript)
	n.wantTest(r, 7, `^service web: 1 running\n  \| web\.1\..*HTTP on`, `^container:test +web +99 +refused`)
	const want = "localhost:80 service: web\n::1:8081 service: pinned\nweb:80 service: web\nlocalhost:8082 service: alone\nudp host\n"
	if r.stdout != want {
		t.Errorf("output %q, want %q\n%s", r.stdout, want, r.stderr)
	}
	if strings.Contains(r.stderr, "below 1024") {
		t.Errorf("a warning about ports of the machine:\n%s", r.stderr)
	}
	for name, want := range map[string]string{"services/pinned.log": "HTTP on", "nodes/node2.log": "node is ready", "flows.txt": "refused"} {
		if text, err := os.ReadFile(filepath.Join(n.home(), "logs", name)); !strings.Contains(string(text), want) {
			t.Errorf("%s lacks %q: %q, %v", name, want, text, err)
		}
	}
}

func TestTestRefusesBadFlags(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	n := testUser(t, "text", "no archive")
	for args, want := range map[string]string{"--nodes 0": "--nodes 0", "--load - --load -": "standard input", "--load none": "none", "--load text": "--load text", "--logs text": "--logs", "-c none": "none", "--profile a": "--profile"} {
		n.wantTest(n.run(strings.Fields("test "+args+" -- true")...), 125, want)
	}
	n.wantTest(n.run("test", "no-such-command"), 127, "no-such-command")
}

// orderFile has a slow database, a migration and an application, on other nodes and networks than each other. A
// second health check of the database fails.
const orderFile = `x-bash: &bash {image: host, entrypoint: [bash, -c]}
services:
  db:
    image: ovnd/whoami
    networks: [back]
    deploy: {placement: {constraints: [node.hostname==node2]}}
  slow:
    <<: *bash
    command: ["sleep 0.5; echo slow >>$PWD/order; exec sleep 600"]
    healthcheck: {test: [CMD, bash, -c, "echo >>$PWD/probes; [[ $$(<$PWD/order) = slow ]]"], interval: 50ms, retries: 1, start_period: 1m, start_interval: 50ms}
  migrate:
    <<: *bash
    command: ["exec 3<>/dev/tcp/db/80 && sleep 0.3 && echo migrate-$WORD >>$PWD/order"]
    networks: [back]
    depends_on: {db: {condition: service_started}, slow: {condition: service_healthy}}
    deploy: {placement: {constraints: [node.hostname==node1]}}
  api:
    image: ovnd/whoami
    ports: ["127.0.0.1:8080:80"]
    depends_on: {migrate: {condition: service_completed_successfully}}
  extra: {<<: *bash, command: ["true"], profiles: [extra]}
  never: {image: ovnd/whoami, profiles: [other]}
networks: {back: }
`

const orderScript = `get() { exec 3<>/dev/tcp/$1/$2 && printf 'GET / HTTP/1.0\r\n\r\n' >&3 && grep -a ^service: <&3; }
get localhost 8080; get db 80; echo $(<order); echo $(ovnd service ls --format '{{.Name}}')
size=$(wc -l <probes); until [ $(wc -l <probes) -gt $((size + 4)) ]; do sleep 0.05; done
ovnd exec slow.1 echo still there`

func TestTestWithFiles(t *testing.T) {
	t.Parallel()
	n := testUser(t, "compose.yml", orderFile, ".env", "WORD=once\n")
	n.env = append(n.env, "PWD="+n.home())
	r := n.run("test", "-c", "compose.yml", "--profile", "extra", "--nodes", "2", "--", lab.Program(t, "bash"), "-c", orderScript)
	n.wantTest(r, 0, `but service slow is unhealthy\n  Its health check ended with status 1, without output`)
	if want := "service: api\nservice: db\nslow migrate-once\napi db extra migrate slow\nstill there\n"; r.stdout != want {
		t.Errorf("output %q, want %q\n%s", r.stdout, want, r.stderr)
	}
}

// membersFile needs what Compose gives. The check of one passes only when two has written to their tmpfs, although two
// depends on one. seed fails when the command says so.
const membersFile = `x-member: &member
  image: team/app:1
  entrypoint: [/bin/sh, -c]
  volumes: [shared:/shared]
  sysctls: {kernel.shmmax: 68719476736}
services:
  one:
    <<: *member
    command: ["exec ovnd-whoami"]
    ports: ["8080:80"]
    healthcheck: {test: [CMD-SHELL, "[ -e /shared/two ] && getent hosts one", ignored], interval: 50ms, retries: 2000}
  two:
    <<: *member
    command: ["getent hosts one && getent hosts two && echo >/shared/two; exec sleep 600"]
    depends_on: [one]
  seed:
    <<: *member
    command: ["until [ -e /shared/fail ]; do sleep 0.05; done; echo no such table; exit 3"]
volumes: {shared: {driver_opts: {type: tmpfs, device: tmpfs}}}
`

const membersScript = `set -e; exec 3<>/dev/tcp/localhost/8080
ovnd service ps -q one | xargs ovnd inspect --format '{{range .NetworksAttachments}}{{.Addresses}}{{end}}' | grep -F "[$(getent hosts one | cut -d' ' -f1)/"
ovnd exec two.1 /bin/sh -c 'echo >/shared/fail'
until ovnd service ps seed | grep -q Failed; do sleep 0.05; done`

func TestTestAsCompose(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	n := testUser(t, "compose.yml", membersFile)
	r := n.run("test", "-c", "compose.yml", "--load", saveImage(t, "team/app:1", runtime.GOARCH), "--", lab.Program(t, "bash"), "-c", membersScript)
	n.wantTest(r, 0, `ended with 0, but service seed failed: non-zero exit \(3\)\n  \| no such table`, `health check runs only`)
	if strings.Count(r.stderr, "but service") != 1 {
		t.Errorf("it names other services too:\n%s", r.stderr)
	}
}

func TestTestRefusesBadFiles(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	n := testUser(t)
	const needsA = "b: {image: ovnd/whoami, depends_on: {a: {condition: service_healthy}}}"
	for services, want := range map[string]string{
		"a: {image: x, depends_on: [a]}":                                                    "cycle: a -> a",
		"a: {image: x, depends_on: [bee]}":                                                  `undefined service "bee"`,
		"a: {build: ., image: own/a}":                                                       "build service a: .*failed to read dockerfile",
		"a: {image: 'localhost:1/a', volumes: [./d:/d]}":                                    "localhost:1/a",
		"a: {image: host, command: [sh, -c, 'echo no password; exit 3'], ports: [80]}":      `service a failed: non-zero exit \(3\)\n  \| no password`,
		"a: {image: host, command: [echo, usage], healthcheck: {test: 'false'}}, " + needsA: `service a failed: it has ended with 0, but b waits.*\n  \| usage`,
		"a: {image: host, command: [sh, -c, 'trap \"sleep 0.3\" TERM; sleep 600 & wait'], healthcheck: {test: 'echo no login; exit 2', interval: 10ms}}, " + needsA: `status 2:\n  \| no login`,
	} {
		r := n.runWith(strings.NewReader("services: {"+services+"}"), "test", "-c", "-", "--", "touch", "d")
		n.wantTest(r, 125, want)
		if _, err := os.Stat(filepath.Join(n.home(), "d")); err == nil {
			t.Fatalf("%s: the command has run, or a directory is left", services)
		}
	}
}

// Two runs publish one port, which the machine has in use. After SIGKILL nothing is left of a command that ignores signals.
func TestTestInParallelAndKilled(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	n := testUser(t)
	occupyPort(t, n.host, ":8080")
	const script = `ovnd service create -q --update-monitor 1ms --name web --network test_default -p 8080:80 ovnd/whoami
trap '' TERM HUP; exec 3<>/dev/tcp/localhost/8080; printf 'GET / HTTP/1.0\r\n\r\n' >&3; cat <&3; read; exit 3`
	var runs [2]*sandbox
	for i := range runs {
		runs[i] = n.attend(n.command(context.Background(), "test", "--", lab.Program(t, "bash"), "-c", script))
	}
	for _, run := range runs {
		run.waitOutput("service: web")
	}
	if err := runs[0].process.Signal(syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	runs[1].stdin.Close()
	if err := runs[1].process.Wait(); err == nil || !strings.Contains(runs[1].out.String(), "service web: 1 running") {
		t.Errorf("the other run: %v: %s", err, runs[1].out)
	}
	eventually.Within(removalLimit()).NoError(n.t, "the killed run is gone", n.testLeftovers)
}

// TestTestingPage writes the files of docs/guides/testing.md, and runs its commands. Those before the tutorial are README's.
func TestTestingPage(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	lab.Program(t, "curl")
	page, err := os.ReadFile("../../docs/guides/testing.md")
	if err != nil {
		t.Fatal(err)
	}
	tutorial, _, _ := strings.Cut(string(page), "\n## Reference")
	_, tutorial, _ = strings.Cut(tutorial, "\n## ")
	var files, scripts []string
	for _, block := range regexp.MustCompile("(?s)```(?:yaml|sh)\n(?:# (\\S+\\.\\w+)\n)?(.*?)```").FindAllStringSubmatch(tutorial, -1) {
		if block[1] != "" {
			files = append(files, block[1], block[2])
		} else {
			scripts = append(scripts, block[2])
		}
	}
	n := testUser(t, files...)
	n.exe = lab.Program(t, "sh")
	n.wantTest(n.run("-ec", strings.Join(scripts, "")), 0, "^service: db", "^service: api", "^took ", "because of the fault between api and db")
}

// TestTestcontainers runs a program that uses the real library. It compiles that first.
func TestTestcontainers(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	n := testUser(t)
	program := filepath.Join(n.home(), "testcontainers")
	if out, err := gocmd.Command(nil, "-C", "testdata/testcontainers", "build", "-ldflags", "-s -w", "-o", program, ".").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	n.wantTest(n.run("test", "--load", saveImage(t, "team/app:1", runtime.GOARCH), "--", program, "team/app:1"), 0,
		"on the default network: 200 OK", "exec: 0 copied", "on its own network: 200 OK", "built: as app", "^removed")
	n.wantTest(n.run("test", "--", "ovnd", "image", "ls", "--format", "{{.Repository}}"), 0, "^team/app$") // from the cache
}

// occupyPort listens on a TCP address until the test ends.
func occupyPort(t *testing.T, h *lab.Host, addr string) {
	t.Helper()
	err := h.Do(func() error {
		ln, err := net.Listen("tcp", addr)
		if err == nil {
			t.Cleanup(func() { ln.Close() })
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}
