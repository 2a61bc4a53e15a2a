package e2e

import (
	"context"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/tier"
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
	tier.Full(t)
	t.Parallel()
	nodeWithImage(t).runSubtests(
		subtest{"API", testDockerAPI},
		subtest{"compose", testCompose},
		subtest{"CLI", testDockerRun},
		subtest{"tools", testTools},
	)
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
	lab.Program(t, "docker")
	n.waitPrints("1/1", "service", "ls", "--format", "{{.Replicas}}")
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
