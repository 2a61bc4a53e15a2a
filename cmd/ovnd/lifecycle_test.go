//go:build linux

package main

import (
	"io"
	"net/http"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestLeaveKeepsContainers: containers without networks of the swarm outlive it, with their
// processes, addresses and published ports.
func TestLeaveKeepsContainers(t *testing.T) {
	tier.CI(t)
	onSmallMachine(t, false, func(t *testing.T, n *realNode) {
		n.load(newTestImages(t).base)
		n.must("network", "create", "-d", "overlay", "--attachable", "shared")
		n.must("container", "run", "-d", "--name", "member", "--network", "shared", "base:1", "sleep", "1000")
		n.must("container", "run", "-d", "--name", "web", "-p", "127.0.0.1:8080:80", "base:1", "sh", "-c", "echo hello >/note; exec busybox httpd -f")
		n.must("container", "run", "-d", "--name", "client", "base:1", "sleep", "1000")
		describe := func() string {
			return n.must("container", "inspect", "-f", "{{.NetworkSettings.Networks.bridge.IPAddress}} {{.State.Status}} {{.State.StartedAt}}", "web")
		}
		before := describe()
		wantServed := func(when string) {
			eventually.True(n.t, "the published port answers "+when, func() bool { return httpGet("http://127.0.0.1:8080/note") == "hello\n" })
			request := `echo -e "GET /note HTTP/1.0\r\n\r" | busybox nc ` + strings.Fields(before)[0] + " 80"
			if got := n.must("container", "exec", "client", "sh", "-c", request); !strings.HasSuffix(got, "hello") || describe() != before {
				t.Errorf("%s another container gets %q; the server was %q and is %q", when, got, before, describe())
			}
		}
		wantServed("at first")
		for range 2 {
			n.must("swarm", "leave", "--force")
			wantServed("outside of a swarm")
			n.must("swarm", "init", "--advertise-addr", n.addr)
			wantServed("in the next swarm")
		}
		eventually.True(n.t, "the container on the overlay has ended, and says why", func() bool {
			return strings.HasPrefix(n.must("container", "inspect", "-f", "{{.State.Status}}: {{.State.Error}}", "member"), "exited: the ")
		})
		n.end(syscall.SIGKILL)
		n.start()
		eventually.True(n.t, "the container is connected again", func() bool { return httpGet("http://127.0.0.1:8080/note") != "" })
		n.must("swarm", "leave", "--force")
		n.must("container", "stop", "web")
		n.end(syscall.SIGTERM)
	})
}

// httpGet returns the body at a URL, or "" after an error.
func httpGet(url string) string {
	client := http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: 10 * time.Second}
	resp, err := client.Get(url)
	if err != nil {
		return ""
	}
	defer resp.Body.Close()
	body, _ := io.ReadAll(resp.Body) // the caller compares it
	return string(body)
}

// TestTaskOfImage: it knows its names, and an ordinary restart of its node is no failure.
func TestTaskOfImage(t *testing.T) {
	onSmallMachine(t, false, func(t *testing.T, n *realNode) {
		n.load(newTestImages(t).base)
		n.must("service", "create", "-d", "--name", "app", "--restart-condition", "on-failure", "--restart-delay", "10ms", "base:1", "sleep", "1000")
		states := func() string {
			return n.must("service", "ps", "--format", `{{index (split .CurrentState " ") 0}}{{.Error}}`, "app")
		}
		eventually.True(n.t, "the task runs", func() bool { return states() == "Running" })
		want := n.must("node", "ls", "--format", "{{.Hostname}}") + " app 1"
		if got := n.must("exec", "app.1", "sh", "-c", "echo $OVND_NODE_NAME $OVND_SERVICE_NAME $OVND_TASK_SLOT"); got != want {
			t.Errorf("the task has the variables %q, want %q", got, want)
		}
		n.end(syscall.SIGTERM)
		n.start()
		eventually.True(n.t, "the next task runs", func() bool { return strings.HasPrefix(states(), "Running\n") })
		if got := states(); got != "Running\nShutdown" {
			t.Errorf("the tasks are %q", got)
		}
	})
}
