package e2e

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// nginxSizes returns the sizes of the default pages of this machine's nginx, in bytes.
func nginxSizes() (sizes []int) {
	for _, root := range []string{"/usr/share/nginx", "/usr/local/nginx", "/etc/nginx", "/var/lib/nginx", "/var/www"} {
		pages, _ := filepath.Glob(root + "/html/index*.html") // the pattern is valid
		for _, page := range pages {
			if info, err := os.Stat(page); err == nil {
				sizes = append(sizes, int(info.Size()))
			}
		}
	}
	return sizes
}

// TestDockerServices runs this machine's nginx as a service on two nodes, with the
// stock docker CLI. `ovnd demo`, which has its own tests, does more with ovnd's
// commands.
func TestDockerServices(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	lab.Program(t, "nginx")
	lab.Program(t, "docker")
	m, w := managerAndWorker(t)
	m.mustDocker("network", "create", "--driver", "overlay", "--attachable", "--subnet", "10.10.0.0/16", "ngx_net")
	out := m.mustDocker("service", "create", "--update-monitor", brief, "--replicas", "3", "--network", "ngx_net", "--name", "my-test", "-p", "8080:80", "host/nginx")
	id, _, _ := strings.Cut(out, "\n")
	for _, want := range []string{"overall progress: 3 out of 3 tasks", "verify: Service (" + id + " )?converged"} { // older CLIs print no ID
		if !regexp.MustCompile(want).MatchString(out) {
			t.Errorf("service create prints no %q:\n%s", want, out)
		}
	}
	for _, tc := range []struct{ command, pattern string }{
		{"service ls", `(?m)^\S+ +my-test +replicated +3/3 +host/nginx:latest +\*:8080->80/tcp`},
		{"service ps my-test", `n1 +Running +Running`},
		{"service ps my-test", `n2 +Running +Running`},
		{"network inspect ngx_net", `my-test\.[1-3]\.[a-z0-9]{25}`},
		{"network inspect ngx_net", `"MacAddress": "02:42:0a:0a:`},
		{"network inspect ngx_net", `"lb-ngx_net"`},
	} {
		if out := m.mustDocker(strings.Fields(tc.command)...); !regexp.MustCompile(tc.pattern).MatchString(out) {
			t.Errorf("%s does not match %s:\n%s", tc.command, tc.pattern, out)
		}
	}
	client := w.startAgent("--network", "ngx_net")
	for _, addr := range append(client.waitNames("my-test", 1), client.waitNames("tasks.my-test", 3)...) {
		client.mustAsk(nil, "ping", addr, "84")
	}
	fetchPages(client, "http://my-test/")
	outside := startHostAgent(m)
	for _, n := range []*node{m, w} {
		eventually.NoError(n.t, "the published port answers on "+n.name, func() error { return outside.ask(nil, "dial", n.addr+":8080") })
		fetchPages(outside, "http://"+n.addr+":8080/")
	}
	task := m.containers("my-test")[0]
	if out := m.mustDocker("exec", task, "cat", "/etc/resolv.conf"); !strings.Contains(out, "nameserver 127.0.0.11") {
		t.Errorf("resolv.conf in a task:\n%s", out)
	}
	m.mustDocker("service", "scale", "my-test=1")
	client.waitNames("tasks.my-test", 1)
	fetchPages(client, "http://my-test/")
	m.mustDocker("service", "rm", "my-test")
	client.stdin.Close()
	eventually.NoError(m.t, "the network can go", func() error { return succeeded(dockerCLI(m, "network", "rm", "ngx_net")) })
}

// fetchPages fetches pages from nginx. None may fail.
func fetchPages(from *sandbox, url string) {
	from.node.t.Helper()
	var got fetched
	from.mustAsk(&got, "fetch", url, "25", "5")
	if got.Failed > 0 {
		from.node.t.Errorf("%s: %d of 25 requests failed: %s", url, got.Failed, got.Error)
	}
	for size, count := range got.Sizes {
		if want := nginxSizes(); !slices.Contains(want, size) {
			from.node.t.Errorf("%s: %d pages of %d bytes, want %v", url, count, size, want)
		}
	}
}

// startHostAgent starts an agent on the node's machine, outside of sandboxes.
func startHostAgent(n *node, env ...string) *sandbox {
	n.t.Helper()
	s := hostAgent(n, env...)
	s.waitOutput("agent ready")
	return s
}
