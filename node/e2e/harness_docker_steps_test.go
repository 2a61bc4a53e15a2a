package e2e

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/lab"
)

// A dockerStep is a command of the stock CLI and its result.
type dockerStep struct {
	args string // the words after " -c " are one argument
	code int
	want string // part of standard output or standard error
}

// shellOfImage ends the options of `docker run`. A script follows.
const shellOfImage = "--rm --entrypoint sh team/app:1 -c "

// expectSteps runs commands in order and compares their results.
func (n *node) expectSteps(steps []dockerStep) {
	n.t.Helper()
	n.expectStepsOf(dockerCLI, steps)
}

// expectOwnSteps is expectSteps with `ovnd container`, which has the options of a recent Docker CLI on every machine.
func (n *node) expectOwnSteps(steps []dockerStep) {
	n.t.Helper()
	n.expectStepsOf(func(n *node, args ...string) result { return n.run(append([]string{"container"}, args...)...) }, steps)
}

func (n *node) expectStepsOf(cli func(*node, ...string) result, steps []dockerStep) {
	n.t.Helper()
	for _, c := range steps {
		before, script, found := strings.Cut(c.args, " -c ")
		args := strings.Fields(before)
		if found {
			args = append(args, "-c", script)
		}
		r := cli(n, args...)
		if r.code != c.code || !strings.Contains(r.stdout+r.stderr, c.want) {
			n.t.Errorf("docker %s: %+v; want exit code %d and %q", c.args, r, c.code, c.want)
		}
	}
}

// testDockerRun tests `docker run` of the stock CLI and typical commands for its
// containers. The subtests share a service, and the container "server" with its volume.
func testDockerRun(t *testing.T, n *node) {
	lab.Program(t, "docker")
	n.must("network", "create", "-d", "overlay", "--attachable", "swarm")
	n.serve("my-test", "--network", "swarm", "team/app:1")
	n.expectSteps([]dockerStep{
		{"network create local", 0, ""},
		{"run -d --name server --network local --network-alias web -p 127.0.0.2:8077:80 --restart always -v kept:/kept --entrypoint ovnd-whoami team/app:1", 0, ""},
	})
	n.runSubtests(
		subtest{"exit codes", testRunExitCodes},
		subtest{"options", testRunOptions},
		subtest{"names and ports", testRunNames},
		subtest{"a running container", testRunningContainer},
		subtest{"commit", testCommitServer},
		subtest{"links", testLinkNames},
		subtest{"IPv6", testLocalIPv6},
		subtest{"removed network", testRemovedNetwork},
		subtest{"files of a volume", testVolumeFiles},
		subtest{"before the start", testCreatedContainer},
		subtest{"options of volumes", testVolumeDriverOptions},
		subtest{"restart of the node", testAlwaysAfterNodeRestart},
	)
}

func testRunExitCodes(_ *testing.T, n *node) {
	n.expectSteps([]dockerStep{
		{"run " + shellOfImage + "exit 7", 7, ""},
		{"run --rm --entrypoint /etc team/app:1", 126, "permission denied"},
		{"run --rm --entrypoint nosuch team/app:1", 127, "executable file not found in $PATH"},
		{"run --platform linux/s390x --pull never " + shellOfImage + "true", 125, "does not match the specified platform"},
		{"run --network nosuch " + shellOfImage + "true", 125, "network nosuch not found"},
	})
}

func testRunOptions(t *testing.T, n *node) {
	profile := readableFile(t, "seccomp.json", `{"defaultAction":"SCMP_ACT_ALLOW","syscalls":[{"names":["chdir"],"action":"SCMP_ACT_ERRNO"}]}`)
	n.expectSteps([]dockerStep{
		{"run --log-driver none " + shellOfImage + "echo seen", 0, "seen\n"},
		{"run --security-opt seccomp=" + profile + " --cpuset-cpus 0 " + shellOfImage + "cd /etc || cat /proc/self/status", 0, "Cpus_allowed_list:\t0\n"},
		{"run --oom-score-adj 321 " + shellOfImage + "cat /proc/self/oom_score_adj", 0, "321\n"},
		{"run -e WORD=hello --hostname box -w /etc --user app " + shellOfImage + "echo $WORD; hostname; cat passwd; id -u", 0, "hello\nbox\nroot:x:0:0::/root:/bin/sh\napp:x:999:998::/data:/bin/sh\n999\n"},
		{"run --read-only --tmpfs /scratch " + shellOfImage + "echo x >/scratch/x && echo x >/x", 2, "Read-only file system"},
	})
}

func testRunNames(_ *testing.T, n *node) {
	n.expectSteps([]dockerStep{
		{"run --network swarm " + shellOfImage + "getent hosts my-test", 0, "my-test"},
		{"run --network local " + shellOfImage + "getent hosts web; getent hosts server", 0, "server"},
		{"run --network container:server " + shellOfImage + "hostname >/dev/null; getent hosts web", 0, "web"},
		{"port server", 0, "80/tcp -> 127.0.0.2:8077"},
	})
	n.waitAnswer("http://127.0.0.2:8077/")
}

func testRunningContainer(t *testing.T, n *node) {
	file := readableFile(t, "file", "copied\n")
	n.expectSteps([]dockerStep{
		{"cp " + file + " server:/kept/file", 0, ""},
		{"exec server sh -c cat /kept/file", 0, "copied\n"},
		{"exec -t server sh -c test -c /dev/pts/0", 0, ""}, // a terminal of the container
		{"restart -t 1 server", 0, "server"},
		{"exec server sh -c cat /kept/file", 0, "copied\n"},
		{"logs server", 0, ""},
		{"diff server", 0, ""},
		{"ps --format {{.Names}}", 0, "server\n"},
	})
	n.waitAnswer("http://127.0.0.2:8077/")
}

func testCommitServer(_ *testing.T, n *node) {
	n.expectSteps([]dockerStep{
		{"commit server team/other:1", 0, "sha256:"},
		{"run --rm --entrypoint cat team/other:1 /etc/group", 0, "app:x:998:"},
		{"inspect -f {{.Parent}} team/other:1", 0, "sha256:"},
	})
}

// testLinkNames: links are names of one container, for others that need not run yet.
func testLinkNames(_ *testing.T, n *node) {
	n.expectSteps([]dockerStep{
		{"run -d --name linked --network local --link target:db --entrypoint sleep team/app:1 1000", 0, ""},
		{"exec linked getent hosts db", 2, ""},
		{"run -d --name target --network local --entrypoint sleep team/app:1 1000", 0, ""},
		{"exec linked getent hosts db", 0, "db"},
		{"exec target getent hosts db", 2, ""},
		{"rm -f linked target", 0, ""},
	})
}

// testRemovedNetwork: a stopped container starts again after leaving a network that was removed.
func testRemovedNetwork(_ *testing.T, n *node) {
	n.expectSteps([]dockerStep{
		{"network create doomed", 0, ""},
		{"create --name stranded --network doomed --entrypoint id team/app:1", 0, ""},
		{"network rm doomed", 0, ""},
		{"start stranded", 1, "network doomed not found"},
		{"network disconnect nosuch stranded", 1, "network nosuch not found"},
		{"network disconnect doomed stranded", 0, ""},
		{"start -a stranded", 0, "uid=0"},
		{"rm stranded", 0, ""},
	})
}

func testLocalIPv6(_ *testing.T, n *node) {
	n.expectSteps([]dockerStep{
		{"network create --ipv6 --subnet 2001:db8:1::/64 six", 0, ""},
		{"create --name six --network six --ip6 2001:db8:1::f00d --mac-address 02:42:ac:11:00:99 --entrypoint ovnd-whoami team/app:1", 0, ""},
		{"inspect -f {{.NetworkSettings.Networks.six.MacAddress}} six", 0, "02:42:ac:11:00:99"},
		{"start six", 0, ""},
		{"inspect -f {{.NetworkSettings.Networks.six.GlobalIPv6Address}}/{{.NetworkSettings.Networks.six.MacAddress}} six", 0, "2001:db8:1::f00d/02:42:ac:11:00:99"},
		{"run --rm --network six --entrypoint ovnd team/app:1 demo-probe dns six AAAA", 0, `["2001:db8:1::f00d"]`},
	})
	n.waitDocker(`{"Error":""}`, "run", "--rm", "--network", "six", "--entrypoint", "ovnd", "team/app:1", "demo-probe", "dial", "[2001:db8:1::f00d]:80")
	n.expectSteps([]dockerStep{
		{"network inspect six", 0, `"IPv6Address": "2001:db8:1::f00d/64"`},
		{"rm -f six", 0, ""},
		{"network rm six", 0, ""},
	})
}

func testVolumeFiles(t *testing.T, n *node) {
	file := readableFile(t, "file", "copied\n")
	n.expectSteps([]dockerStep{
		// Files that nobody but root may read.
		{"exec server sh -c umask 777; echo hidden >/kept/closed", 0, ""},
		{"cp server:/kept/closed -", 0, "hidden"},
		{"cp " + filepath.Dir(file) + " server:/kept/sub", 0, ""},
	})
	n.expectOwnSteps([]dockerStep{ // Docker's CLI knows volume-subpath since version 26
		{"run --rm --mount type=volume,source=kept,target=/part,volume-subpath=sub --entrypoint cat team/app:1 /part/file", 0, "copied\n"},
		{"run --rm --mount type=volume,source=kept,target=/part,volume-subpath=../.. --entrypoint cat team/app:1 /part/file", 125, "within the volume"},
	})
}

func testCreatedContainer(t *testing.T, n *node) {
	file := readableFile(t, "file", "copied\n")
	n.expectSteps([]dockerStep{
		{"create --name checked --health-cmd true -w /new/directory/ team/app:1", 0, ""},
		{"inspect -f {{.State.Health.Status}}{{.Config.WorkingDir}} checked", 0, "starting/new/directory\n"},
		{"cp " + file + " checked:/new/directory/copy", 0, ""},
		{"rm -f checked", 0, ""},
	})
}

func testVolumeDriverOptions(t *testing.T, n *node) {
	file := readableFile(t, "file", "copied\n")
	n.expectSteps([]dockerStep{
		{"volume create -o type=none -o o=bind -o device=" + filepath.Dir(file) + " directory", 0, ""},
		{"run --rm -v directory:/mine --entrypoint cat team/app:1 /mine/" + filepath.Base(file), 0, "copied\n"},
		{"run --rm --mount type=volume,target=/m,volume-opt=type=tmpfs,volume-opt=o=size=1m --entrypoint cat team/app:1 /proc/mounts", 0, "size=1024k"},
		{"volume rm directory", 0, ""},
		{"run --rm --mount type=volume,source=far,target=/m,volume-opt=type=nfs,volume-opt=device=:/x team/app:1", 125, "type=nfs is not supported"},
		{"run --rm --volume-driver far -v far:/m team/app:1", 125, "supports only the driver local"},
	})
}

func testAlwaysAfterNodeRestart(_ *testing.T, n *node) {
	n.down()
	n.up()
	n.waitDocker("copied", "exec", "server", "cat", "/kept/file")
}
