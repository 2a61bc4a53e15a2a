package e2e

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// projectFile has a database whose port is published, an application that is built, and services that cannot be.
const projectFile = `name: shop
services:
  db:
    image: ` + buildImage + `
    command: [sh, -c, "echo page >/srv/index.html && exec httpd -f -h /srv"]
    ports: ["15432:80"]
    stop_grace_period: 0s
    healthcheck: {test: wget -qO- http://db/, interval: 100ms, start_period: 5m}
    develop: {watch: [{action: sync, path: ./site, target: /srv/site, initial_sync: true}]}
  app:
    build:
      context: app
      args: {WHO: "$${name}"}
      secrets: [{source: token, target: key}, word]
      additional_contexts: {lib: "service:lib", site: ./site}
    command: [sh, -c, "cat /made && wget -qO- http://db/ && exit 7"]
    depends_on: {db: {condition: service_healthy}}
  lib:
    build: {dockerfile_inline: "FROM ` + buildImage + `\nARG A=lib\nRUN echo $${A} >/made"}
    scale: 0
  broken:
    build: {dockerfile_inline: "FROM ` + buildImage + `\nRUN echo oops; exit 3"}
    profiles: [bad]
  agent:
    build: {context: app, ssh: [default]}
    profiles: [bad]
secrets: {token: {file: token}, word: {environment: WORD}}
`

// composeUser returns a user with the project shop, whose node does not run.
func composeUser(t *testing.T) *node {
	t.Helper()
	lab.Program(t, "busybox") // for the project's base image, which later subtests need too
	n := testUser(t)
	writeContext(t, n.home(), map[string]string{
		"compose.yml": projectFile, "token": "hunter2", ".env": "WORD=four\n", "site/f": "one\n",
		"app/Dockerfile": "FROM lib\nARG WHO\nCOPY --from=site f /f\n" +
			"RUN --mount=type=secret,id=key --mount=type=secret,id=word echo \"$WHO\" $(cat /f /run/secrets/*) >>/made\n",
	})
	return n
}

// as returns the user with the program under another name.
func (n *node) as(name string) *node {
	n.t.Helper()
	other := *n
	other.exe = filepath.Join(n.t.TempDir(), name)
	if err := os.Symlink(ovndPath, other.exe); err != nil {
		n.t.Fatal(err)
	}
	return &other
}

// TestComposeCommand: `ovnd compose` starts a private node, and does there what Compose does.
func TestComposeCommand(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	n := composeUser(t)
	n.host.Addr("lo", "192.0.2.11/24")
	t.Cleanup(func() { n.run("down") })
	n.runSubtests(
		subtest{"private node", testPrivateNode}, subtest{"run", testComposeRun}, subtest{"watch", testComposeWatch},
		subtest{"refusals", testComposeRefusals}, subtest{"as docker", testAsDocker}, subtest{"stopped node", testStoppedNode},
	)
}

func testPrivateNode(t *testing.T, n *node) {
	n.wantResult(n.run("compose", "config", "--services"), 0, "^app$")
	n.wantResult(n.run("compose", "version", "--short"), 0, `^5\.\d+\.\d+$`)
	n.wantResult(n.run("status"), 1, "Is it running")

	// Neither another user's node nor the options of a server make it listen elsewhere.
	occupyPort(t, n.host, "127.0.0.1:2377")
	eager := *n
	eager.env = append(eager.env, "OVND_ADVERTISE_ADDR=192.0.2.11", "OVND_PUBLISH_ADDR=192.0.2.11", "OVND_DNS=192.0.2.11", "OVND_JOIN_TOKEN=for-a-service")
	results := make(chan result)
	for range 3 {
		go func() { results <- eager.run("compose", "ps") }()
	}
	said := ""
	for range 3 {
		r := <-results
		n.wantResult(r, 0, "^NAME")
		said += r.stderr
	}
	if want := "Started a node that listens on loopback alone. \"ovnd down\" stops it.\n"; strings.Count(said, want) != 1 {
		t.Errorf("three commands at once said %q", said)
	}
	n.must("image", "load", "-i", buildBase(t, buildImage))
	n.must("compose", "up", "-d", "--wait", "db")
	n.wantResult(n.program(nil, "busybox", "wget", "-Y", "off", "-qO-", "http://127.0.0.1:15432/"), 0, "^page$")
	for _, socket := range listening(t, n.host) {
		if !strings.Contains(socket, " 127.") && !strings.Contains(socket, "[::1]") {
			t.Errorf("the node listens on %s", socket)
		}
	}
}

func testComposeRun(_ *testing.T, n *node) {
	n.wantResult(n.run("compose", "run", "--rm", "app"), 7, `^lib\n\$\{name\} one hunter2four\npage$`, `\[lib 2/2\] RUN`, `\[app stage-0 .*\] RUN`)
	n.wantResult(n.run("compose", "up", "--exit-code-from", "app", "--no-deps", "app"), 7, `^app-1 +\| page$`)
	n.wantResult(n.run("compose", "exec", "db", "sh", "-c", "exit 9"), 9)
	n.must("compose", "cp", "token", "db:/srv/index.html")
	n.wantResult(n.run("compose", "exec", "db", "wget", "-qO-", "http://db/"), 0, "^hunter2$")
}

func testComposeWatch(t *testing.T, n *node) {
	watch := n.host.Start(n.command(t.Context(), "compose", "watch", "--no-up", "db"))
	defer watch.Kill()
	eventually.NoError(n.t, "a changed file is in the container", func() error {
		writeContext(t, n.home(), map[string]string{"site/g": "two\n"}) // again, until it watches
		_, err := n.try("compose", "exec", "db", "grep", "two", "/srv/site/g")
		return err
	})
}

func testComposeRefusals(_ *testing.T, n *node) {
	n.wantResult(n.run("compose", "build", "broken"), 1, "oops", "service broken: .*exit code: 3")
	n.wantResult(n.run("compose", "build", "agent"), 1, "service agent: ssh: .*secrets")
	n.wantResult(n.run("compose", "publish", "--yes", "x"), 1, `no "compose publish"`)
	n.wantResult(n.run("compose", "up", "--detached"), 1, `Did you mean --detach\?`)
	n.wantResult(n.run("compose", "upp"), 1, `Did you mean ovnd compose up\?`)
}

func testAsDocker(t *testing.T, n *node) {
	docker := n.as("docker")
	docker.env = append(docker.env, "DOCKER_HOST=", "DOCKER_CONTEXT=", "DOCKER_CONFIG=")
	n.wantResult(docker.run("--version"), 0, `^Docker version \d+\.\d+\.\d+, build ovnd-`)
	n.wantResult(docker.run("run", "--rm", "--network", "shop_default", buildImage, "wget", "-qO-", "http://db/"), 0, "^hunter2$")
	n.wantResult(docker.run("run", "--name", "lost", "--network", "missing", buildImage, "true"), 125, "'docker run --help'")
	docker.must("rm", "lost")
	docker.must("network", "create", "plain")
	n.wantResult(docker.run("network", "inspect", "-f", "{{.Driver}}", "plain"), 0, "^bridge$")

	ref, _ := privateRegistry(t, n.host, buildBase(t, buildImage))
	n.wantResult(docker.run("pull", ref), 1)
	n.wantResult(docker.runWith(strings.NewReader("secret"), "login", "-u", "me", "--password-stdin", strings.Split(ref, "/")[0]), 0)
	docker.must("pull", ref)
	n.wantResult(docker.run("buildx", "create", "--use"), 0, "no effect")
	n.wantResult(docker.runWith(strings.NewReader("FROM "+ref), "buildx", "build", "-t", "made", "-"), 0)
	n.wantResult(docker.run("images", "--format", "{{.Repository}}"), 0, "^made$")

	// A command for another engine must not reach this node.
	for variable, want := range map[string]string{"DOCKER_HOST=unix:///nonexistent": "/nonexistent", "DOCKER_CONTEXT=prod": `context "prod"`} {
		elsewhere := *docker
		elsewhere.env = append(slices.Clip(elsewhere.env), variable)
		n.wantResult(elsewhere.run("ps"), 1, want)
	}

	compose := n.as("docker-compose")
	compose.env = docker.env
	n.wantResult(compose.run("-p", "shop", "ps", "--services"), 0, "^db$")
	compose.must("down")
	if left := n.must("ps", "-aq"); left != "" {
		t.Errorf("containers %q are left", left)
	}
}

// testStoppedNode: Compose does not start a node that other machines would reach.
func testStoppedNode(_ *testing.T, n *node) {
	n.must("down")
	n.must("up", "--advertise-addr", "192.0.2.11")
	n.must("down")
	n.wantResult(n.run("compose", "ps"), 1, `192.0.2.11.*start it with "ovnd up"`)
}

// projectScript is a project's own, and knows only Docker.
const projectScript = `set -e
docker compose up -d --wait db 2>/dev/null
get() { exec 3<>/dev/tcp/localhost/$1 && printf 'GET / HTTP/1.0\r\n\r\n' >&3 && while read -r line; do last=$line; done <&3 && echo "$last"; }
run() { docker run --rm "$1" ` + buildImage + ` "${@:2}"; }
echo "port: $(get 15432)"
echo "exec: $(docker-compose exec -T db cat /srv/index.html)"
echo "network: $(run --network=shop_default wget -qO- http://db/)"
echo "from host: $(run --network=host wget -qO- http://127.0.0.1:15432/)"
docker run -d --name server --network host --user app ` + buildImage + ` sh -c 'id -un >/tmp/index.html; exec httpd -f -h /tmp' >/dev/null
until get 80 &>/dev/null; do :; done; echo "to host: $(get 80)"
echo "beside host: $(run --network=container:server wget -qO- http://127.0.0.1:15432/)"`

// TestDockerUnderTest: a script with Docker's commands runs unchanged, twice at once, on a machine that has none.
// The network "host" is the script's own.
func TestDockerUnderTest(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	n := composeUser(t)
	n.env = append(n.env, "PATH="+t.TempDir())
	args := []string{"test", "--load", buildBase(t, buildImage), "--", lab.Program(t, "bash"), "-c", projectScript}
	results := make(chan result)
	for range 2 {
		go func() { results <- n.run(args...) }()
	}
	first, second := <-results, <-results
	for _, r := range []result{first, second} {
		n.wantTest(r, 0, "^port: page$", "^exec: page$", "^network: page$", "^from host: page$", "^to host: app$", "^beside host: page$")
	}
}
