package e2e

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/lab"
)

// An engineCall is a request of Docker's API and what it answers.
type engineCall struct {
	method, path, body string
	status             int
	want               string // part of the response
}

// engineCalls are made in this order.
var engineCalls = []engineCall{
	{"GET", "/_ping", "", 200, "OK"},
	{"GET", "/v1.24/version", "", 200, `"ApiVersion"`},
	{"GET", "/v1.17/version", "", 400, "client version 1.17 is too old"},
	{"GET", "/containers/json?all=1", "", 200, "[]"},
	{"GET", "/containers/json?filters=nonsense", "", 400, "invalid"},
	{"POST", "/containers/create?name=box", `{"Image": "nosuch"}`, 404, "No such image: nosuch:latest"},
	{"POST", "/containers/create?name=box", `{"Image": "team/app:1", "HostConfig": {"Runtime": "nosuch"}}`, 400, "unknown or invalid runtime name: nosuch"},
	{"POST", "/containers/create?name=/bad/", `{"Image": "team/app:1"}`, 400, "Invalid container name"},
	{"POST", "/containers/create?name=box", `{"Image": "team/app:1", "Entrypoint": ["sleep"], "Cmd": ["99"], "Labels": {"a": "b"}, "HostConfig": {"Init": true}}`, 201, `"Id"`},
	{"POST", "/containers/create?name=box", `{"Image": "team/app:1"}`, 409, `The container name \"/box\" is already in use by container`},
	{"GET", "/containers/box/json", "", 200, `"Status":"created"`},
	{"POST", "/containers/box/pause", "", 409, "is not running"},
	{"POST", "/containers/box/start", "", 204, ""},
	{"POST", "/containers/box/start", "", 304, ""},
	{"GET", "/containers/json?filters={%22label%22:[%22a=b%22]}", "", 200, `"/box"`},
	{"GET", "/containers/json?filters={%22label%22:[%22a=c%22]}", "", 200, "[]"},
	{"GET", "/containers/box/top", "", 200, "sleep"},
	{"GET", "/containers/box/stats?stream=false", "", 200, `"memory_stats"`},
	{"GET", "/containers/box/logs", "", 400, "you must choose at least one stream"},
	{"GET", "/containers/box/archive?path=/nosuch", "", 404, "Could not find the file /nosuch in container box"},
	{"GET", "/containers/box/archive?path=/../../etc/passwd", "", 200, "root:x:0:0::/root:/bin/sh"},
	{"POST", "/containers/box/pause", "", 204, ""},
	{"GET", "/containers/box/json", "", 200, `"Status":"paused"`},
	{"POST", "/containers/box/unpause", "", 204, ""},
	{"POST", "/containers/box/update", `{"RestartPolicy": {"Name": "on-failure", "MaximumRetryCount": 1}}`, 200, `"Warnings"`},
	{"POST", "/containers/box/exec", `{"Cmd": []}`, 400, "No exec command specified"},
	{"POST", "/containers/box/rename?name=case", "", 204, ""},
	{"GET", "/containers/box/json", "", 404, "No such container: box"},
	{"DELETE", "/containers/case", "", 409, "container is running: stop the container before removing or force remove"},
	{"POST", "/networks/create", `{"Name": "local"}`, 201, `"Id"`},
	{"POST", "/networks/create", `{"Name": "local"}`, 409, "network with name local already exists"},
	{"POST", "/networks/local/connect", `{"Container": "case"}`, 200, ""},
	{"GET", "/networks/local", "", 200, `"Name":"case"`},
	{"DELETE", "/networks/local", "", 403, "has active endpoints"},
	{"POST", "/networks/local/disconnect", `{"Container": "case"}`, 200, ""},
	{"DELETE", "/networks/local", "", 204, ""},
	{"DELETE", "/networks/host", "", 403, "is a pre-defined network and cannot be removed"},
	{"POST", "/containers/case/stop?t=0", "", 204, ""},
	{"POST", "/containers/case/stop", "", 304, ""},
	{"POST", "/containers/case/wait", "", 200, `"StatusCode":1`},
	{"POST", "/containers/case/kill", "", 409, "is not running"},
	{"GET", "/system/df", "", 200, "team/app:1"},
	{"POST", "/containers/prune", "", 200, `"ContainersDeleted":["`},
	{"DELETE", "/containers/case", "", 404, "No such container: case"},
	{"POST", "/volumes/prune", "", 200, `"SpaceReclaimed"`},
	{"GET", "/plugins", "", 200, "[]"},
}

// TestContainersOfClients uses a node with Docker's clients like an engine.
func TestContainersOfClients(t *testing.T) {
	t.Parallel()
	hosts, addrs := oneMachine(t)
	n := newNode(t, hosts[0], "n1", addrs[0]).up()
	n.must("image", "load", "-i", saveImage(t, "team/app:1", runtime.GOARCH))
	for _, test := range []struct {
		name string
		run  func(*testing.T, *node)
	}{{"API", testDockerAPI}, {"compose", testCompose}, {"CLI", testDockerRun}, {"tools", testTools}} {
		t.Run(test.name, func(t *testing.T) { test.run(t, n.of(t)) })
	}
}

// testDockerAPI compares the node's responses with those of Docker's engine.
func testDockerAPI(t *testing.T, n *node) {
	checkCalls(t, n, engineCalls)
}

// toolCalls are those of Traefik's swarm provider, in the oldest version that it speaks, and
// of Portainer's snapshots.
var toolCalls = []engineCall{
	{"GET", "/v1.24/services", "", 200, `"VirtualIPs":[{`},
	{"GET", "/v1.24/tasks?filters={%22service%22:{%22my-test%22:true},%22desired-state%22:{%22running%22:true}}", "", 200, `"NetworksAttachments":[{`},
	{"GET", "/v1.24/networks?filters={%22scope%22:{%22swarm%22:true}}", "", 200, `"Name":"swarm"`},
	{"GET", "/v1.24/networks?filters={%22driver%22:{%22overlay%22:true}}", "", 200, `"Name":"swarm"`},
	{"GET", "/v1.24/events?since=1&until=2", "", 200, ""},
	{"GET", "/info", "", 200, `"ControlAvailable":true`},
	{"GET", "/nodes", "", 200, `"NanoCPUs":`},
	{"GET", "/services?status=true", "", 200, `"RunningTasks":1`},
	{"GET", "/containers/json?all=1&size=1", "", 200, `"SizeRootFs"`},
	{"GET", "/images/json?all=0", "", 200, `"RepoTags":["team/app:1"]`},
	{"GET", "/images/team%2Fapp:1/json", "", 200, `"DockerVersion"`},
	{"GET", "/volumes?filters={%22dangling%22:[%22false%22]}", "", 200, `"Name":"kept"`},
	{"GET", "/networks", "", 200, `"Scope":"local"`},
	{"GET", "/secrets", "", 200, "[]"},
	{"GET", "/configs", "", 200, "[]"},
	{"GET", "/plugins", "", 200, "[]"},
	{"GET", "/swarm", "", 200, `"JoinTokens"`},
	{"GET", "/distribution/team/app:1/json", "", 200, `"Platforms":[{"architecture":"` + runtime.GOARCH},
}

// testTools asks what other programs ask, beside the containers of testDockerRun.
func testTools(t *testing.T, n *node) {
	n.eventually("the service runs", func() error {
		if got := n.must("service", "ls", "--format", "{{.Replicas}}"); got != "1/1" {
			return errors.New(got)
		}
		return nil
	})
	checkCalls(t, n, toolCalls)
}

func checkCalls(t *testing.T, n *node, calls []engineCall) {
	t.Helper()
	client := &http.Client{Timeout: patience, Transport: &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", filepath.Join(n.stateDir, "run", "ovnd.sock"))
	}}}
	defer client.CloseIdleConnections()
	for _, c := range calls {
		req, err := http.NewRequestWithContext(t.Context(), c.method, "http://docker"+c.path, strings.NewReader(c.body))
		if err != nil {
			t.Fatal(err)
		}
		req.Header.Set("Content-Type", "application/json")
		resp, err := client.Do(req)
		if err != nil {
			t.Fatalf("%s %s: %v", c.method, c.path, err)
		}
		body, err := io.ReadAll(resp.Body)
		resp.Body.Close() // read to its end
		if err != nil || resp.StatusCode != c.status || !strings.Contains(string(body), c.want) {
			t.Errorf("%s %s: %d %.300s, %v; want %d and %q", c.method, c.path, resp.StatusCode, body, err, c.status, c.want)
		}
	}
}

// testDockerRun tests `docker run` of the stock CLI and typical commands for its
// containers.
func testDockerRun(t *testing.T, n *node) {
	lab.Program(t, "docker")
	n.must("network", "create", "-d", "overlay", "--attachable", "swarm")
	n.serve("my-test", "--network", "swarm", "team/app:1")
	file := filepath.Join(filepath.Dir(n.stateDir), "sub", "file")
	if err := os.Mkdir(filepath.Dir(file), 0o755); err != nil { //nolint:gosec // the node's user must be able to read it
		t.Fatal(err)
	}
	if err := os.WriteFile(file, []byte("copied\n"), 0o644); err != nil { //nolint:gosec // the node's user must be able to read it
		t.Fatal(err)
	}
	profile := filepath.Join(filepath.Dir(file), "seccomp.json")
	if err := os.WriteFile(profile, []byte(`{"defaultAction":"SCMP_ACT_ALLOW","syscalls":[{"names":["chdir"],"action":"SCMP_ACT_ERRNO"}]}`), 0o644); err != nil { //nolint:gosec // likewise
		t.Fatal(err)
	}
	const sh = "--rm --entrypoint sh team/app:1 -c "
	for _, c := range []struct {
		args string // the words after " -c " are one argument
		code int
		want string // part of standard output or standard error
	}{
		{"run " + sh + "exit 7", 7, ""},
		{"run --rm --entrypoint /etc team/app:1", 126, "permission denied"},
		{"run --rm --entrypoint nosuch team/app:1", 127, "executable file not found in $PATH"},
		{"run --log-driver none " + sh + "echo seen", 0, "seen\n"},
		{"run --security-opt seccomp=" + profile + " --cpuset-cpus 0 " + sh + "cd /etc || cat /proc/self/status", 0, "Cpus_allowed_list:\t0\n"},
		{"run --oom-score-adj 321 " + sh + "cat /proc/self/oom_score_adj", 0, "321\n"},
		{"run --platform linux/s390x --pull never " + sh + "true", 125, "does not match the specified platform"},
		{"run --network nosuch " + sh + "true", 125, "network nosuch not found"},
		{"run -e WORD=hello --hostname box -w /etc --user app " + sh + "echo $WORD; hostname; cat passwd; id -u", 0, "hello\nbox\nroot:x:0:0::/root:/bin/sh\napp:x:999:998::/data:/bin/sh\n999\n"},
		{"run --network swarm " + sh + "getent hosts my-test", 0, "my-test"},
		{"run --read-only --tmpfs /scratch " + sh + "echo x >/scratch/x && echo x >/x", 2, "Read-only file system"},
		{"network create local", 0, ""},
		{"run -d --name server --network local --network-alias web -p 127.0.0.2:8077:80 --restart always -v kept:/kept --entrypoint ovnd-whoami team/app:1", 0, ""},
		{"run --network local " + sh + "getent hosts web; getent hosts server", 0, "server"},
		{"run --network container:server " + sh + "hostname >/dev/null; getent hosts web", 0, "web"},
		{"port server", 0, "80/tcp -> 127.0.0.2:8077"},
		{"cp " + file + " server:/kept/file", 0, ""},
		{"exec server sh -c cat /kept/file", 0, "copied\n"},
		{"exec -t server sh -c test -c /dev/pts/0", 0, ""}, // a terminal of the container
		{"restart -t 1 server", 0, "server"},
		{"exec server sh -c cat /kept/file", 0, "copied\n"},
		{"logs server", 0, ""},
		{"diff server", 0, ""},
		{"commit server team/other:1", 0, "sha256:"},
		{"run --rm --entrypoint cat team/other:1 /etc/group", 0, "app:x:998:"},
		{"inspect -f {{.Parent}} team/other:1", 0, "sha256:"},
		// Links are names of one container, for others that need not run yet.
		{"run -d --name linked --network local --link later:db --entrypoint sleep team/app:1 1000", 0, ""},
		{"exec linked getent hosts db", 2, ""},
		{"run -d --name later --network local --entrypoint sleep team/app:1 1000", 0, ""},
		{"exec linked getent hosts db", 0, "db"},
		{"exec later getent hosts db", 2, ""},
		{"rm -f linked later", 0, ""},
		{"network create --ipv6 --subnet 2001:db8:1::/64 six", 0, ""},
		{"create --name six --network six --ip6 2001:db8:1::f00d --mac-address 02:42:ac:11:00:99 --entrypoint ovnd-whoami team/app:1", 0, ""},
		{"inspect -f {{.NetworkSettings.Networks.six.MacAddress}} six", 0, "02:42:ac:11:00:99"},
		{"start six", 0, ""},
		{"inspect -f {{.NetworkSettings.Networks.six.GlobalIPv6Address}}/{{.NetworkSettings.Networks.six.MacAddress}} six", 0, "2001:db8:1::f00d/02:42:ac:11:00:99"},
		{"run --rm --network six --entrypoint ovnd team/app:1 demo-probe dns six AAAA", 0, `["2001:db8:1::f00d"]`},
		{"run --rm --network six --entrypoint ovnd team/app:1 demo-probe dial [2001:db8:1::f00d]:80", 0, `{"Error":""}`},
		{"network inspect six", 0, `"IPv6Address": "2001:db8:1::f00d/64"`},
		{"rm -f six", 0, ""},
		{"network rm six", 0, ""},
		// Files that nobody but root may read.
		{"exec server sh -c umask 777; echo hidden >/kept/closed", 0, ""},
		{"cp server:/kept/closed -", 0, "hidden"},
		{"cp " + filepath.Dir(file) + " server:/kept/", 0, ""},
		{"run --rm --mount type=volume,source=kept,target=/part,volume-subpath=sub --entrypoint cat team/app:1 /part/file", 0, "copied\n"},
		{"run --rm --mount type=volume,source=kept,target=/part,volume-subpath=../.. --entrypoint cat team/app:1 /part/file", 125, "within the volume"},
		{"create --name checked --health-cmd true -w /new/folder/ team/app:1", 0, ""},
		{"inspect -f {{.State.Health.Status}}{{.Config.WorkingDir}} checked", 0, "starting/new/folder\n"},
		{"cp " + file + " checked:/new/folder/copy", 0, ""},
		{"rm -f checked", 0, ""},
		{"volume create -o type=none -o o=bind -o device=" + filepath.Dir(file) + " folder", 0, ""},
		{"run --rm -v folder:/mine --entrypoint cat team/app:1 /mine/" + filepath.Base(file), 0, "copied\n"},
		{"run --rm --mount type=volume,target=/m,volume-opt=type=tmpfs,volume-opt=o=size=1m --entrypoint cat team/app:1 /proc/mounts", 0, "size=1024k"},
		{"volume rm folder", 0, ""},
		{"run --rm --mount type=volume,source=far,target=/m,volume-opt=type=nfs,volume-opt=device=:/x team/app:1", 125, "type=nfs is not supported"},
		{"run --rm --volume-driver far -v far:/m team/app:1", 125, "supports only the driver local"},
		{"ps --format {{.Names}}", 0, "server\n"},
	} {
		before, script, found := strings.Cut(c.args, " -c ")
		args := strings.Fields(before)
		if found {
			args = append(args, "-c", script)
		}
		r := dockerCLI(n, args...)
		if r.code != c.code || !strings.Contains(r.stdout+r.stderr, c.want) {
			t.Errorf("docker %s: %+v; want exit code %d and %q", c.args, r, c.code, c.want)
		}
	}
	n.waitAnswer("http://127.0.0.2:8077/")
	n.down()
	n.up()
	n.eventually("the container runs again", func() error {
		if r := dockerCLI(n, "exec", "server", "cat", "/kept/file"); r.stdout != "copied\n" {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
}

// shop is a web server that needs a database and a cache.
const shop = `version: "3.9"
services:
  web:
    image: team/app:1
    entrypoint: [sh, -c, "getent hosts database && getent hosts cache && cat /run/state && exec ovnd-whoami"]
    depends_on:
      database: {condition: service_healthy}
      cache: {condition: service_started}
    ports: ["127.0.0.2:8078:80"]
    volumes: ["state:/run:ro"]
  database:
    image: team/app:1
    entrypoint: [sh, -c, "sleep 1; echo prepared >/run/state; exec ovnd-whoami"]
    volumes: ["state:/run"]
    healthcheck: {test: [CMD, cat, /run/state], interval: 1s, retries: 30}
  cache:
    image: team/app:1
    environment: {PORT: "6379"}
volumes:
  state:
`

// testCompose starts services that depend on each other with the stock docker-compose.
func testCompose(t *testing.T, n *node) {
	lab.Program(t, "docker-compose")
	file := filepath.Join(filepath.Dir(n.stateDir), "shop.yaml")
	if err := os.WriteFile(file, []byte(shop), 0o644); err != nil { //nolint:gosec // the node's user must be able to read it
		t.Fatal(err)
	}
	compose := func(want string, args ...string) {
		t.Helper()
		socket := "unix://" + filepath.Join(n.stateDir, "run", "ovnd.sock")
		r := n.program(nil, "docker-compose", append([]string{"-H", socket, "-p", "shop", "-f", file}, args...)...)
		if r.code != 0 || !strings.Contains(r.stdout, want) {
			t.Errorf("docker-compose %s: %+v; want %q", strings.Join(args, " "), r, want)
		}
	}
	compose("", "up", "-d")
	compose("Up (healthy)", "ps")
	compose("prepared", "exec", "-T", "database", "cat", "/run/state")
	n.waitAnswer("http://127.0.0.2:8078/")
	compose("prepared", "logs", "web")
	compose("", "down", "-v", "-t", "1")
	if r := dockerCLI(n, "ps", "-aq"); r.stdout != "" {
		t.Errorf("left behind: %+v", r)
	}
	if r := dockerCLI(n, "volume", "ls", "-q"); r.stdout != "" {
		t.Errorf("left behind: %+v", r)
	}
	compose("", "up", "-d", "cache")
	if err := os.WriteFile(file, []byte(strings.Replace(shop, "6379", "6380", 1)), 0o644); err != nil { //nolint:gosec // as above
		t.Fatal(err)
	}
	compose("", "up", "-d", "-t", "1", "cache") // replaces the container
	compose("6380", "exec", "-T", "cache", "sh", "-c", "echo $PORT")
	compose("", "down", "-v", "-t", "1")
}
