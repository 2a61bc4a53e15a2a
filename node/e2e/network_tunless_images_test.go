package e2e

import (
	"fmt"
	"os"
	"runtime"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestImagesWithoutTUN runs containers on a node without TUN devices. They are
// connected to their networks like all others.
func TestImagesWithoutTUN(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	lab.Program(t, "curl")
	hosts, addrs := oneMachine(t)
	m := newNode(t, hosts[0], "n1", addrs[0]).up().tolerateAbsence()
	n := newNode(t, hosts[1], "n2", addrs[1]).up(m.joinArgs("--tun", "never")...)
	m.must("image", "load", "-i", saveImage(t, "team/app:1", runtime.GOARCH))
	m.must("network", "create", "-d", "overlay", "--attachable", "net")
	m.serve("far", "--network", "net", "--constraint", "node.hostname==n1", "ovnd/whoami")
	m.serve("app", "--network", "net", "--constraint", "engine.labels.ovnd.tun==false", "--constraint", "engine.labels.ovnd.containers==true",
		"--replicas", "2", "-p", "8080:80", "--mount", "type=volume,source=kept,target=/data", "team/app:1")
	subtests(t, m, n)("from another node", func(*testing.T) {
		n.waitBothReplicas("another node's sandbox", func() result {
			return m.run(curlAfter("http://app/", "run", "--network", "net", "--")...)
		})
	})
	subtests(t, m, n)("rules", func(*testing.T) { testTunlessRules(m, n) })
	n.runSubtests(
		subtest{"connections", testTunlessConnections},
		subtest{"environment", testTunlessEnvironment},
		subtest{"network connect", testTunlessConnect},
		subtest{"the machine's network", testTunlessHostNetwork},
		subtest{"restart of the node", testTunlessRestart},
	)
	checkStatus(t, n)
}

// testTunlessRules: rules protect containers on veth from clients on both nodes.
func testTunlessRules(m, n *node) {
	clients := []*sandbox{m.startAgent("--network", "net"), n.startAgent("--network", "net")}
	hosts := append(clients[0].waitNames("tasks.app", 2), "app")
	m.must("service", "update", "-d", "--label-add", "ovnd.allow.80=far,outside", "app")
	for _, c := range clients {
		for _, host := range hosts {
			c.expectRefused(hostPort(host, 80))
		}
	}
	testTunlessConnections(n.t, n)
	m.must("service", "update", "-d", "--label-add", "ovnd.allow.80=nodes,outside", "app")
	for _, c := range clients {
		for _, host := range hosts {
			c.open(hostPort(host, 80))
		}
		c.stdin.Close()
	}
}

// curlAfter returns a command line that ends with curl for a URL.
func curlAfter(url string, command ...string) []string {
	return append(command, "curl", "-sS", "--max-time", "10", url)
}

// fetchAtPort asks the service app at its published port.
func (n *node) fetchAtPort() result {
	return n.program(nil, "curl", "-sS", "--max-time", "10", "http://"+n.addr+":8080/")
}

// waitBothReplicas repeats a request until both tasks of app have answered it.
func (n *node) waitBothReplicas(who string, ask func() result) {
	n.t.Helper()
	hosts := make(map[string]bool)
	eventually.NoError(n.t, "both replicas answer "+who, func() error {
		r := ask()
		if host := line(r.stdout, "host"); host != "" {
			hosts[host] = true
		}
		if len(hosts) != 2 {
			return fmt.Errorf("%v, %+v", hosts, r)
		}
		return nil
	})
}

func testTunlessConnections(_ *testing.T, n *node) {
	n.waitBothReplicas("at the published port", n.fetchAtPort)
	n.waitBothReplicas("each other", func() result { return n.run(curlAfter("http://app/", "exec", "app.1")...) })
	for _, name := range []string{"far", "tasks.far"} {
		n.waitMentions("service: far\n", curlAfter("http://"+name+"/", "exec", "app.1")...)
	}
}

func testTunlessEnvironment(t *testing.T, n *node) {
	if got := n.must("exec", "app.1", "sh", "-c", "id -u; echo $http_proxy; [ -s /data/first ]; echo $?"); got != "0\n\n0" {
		t.Errorf("user, proxy and volume of a container: %q", got)
	}
}

func testTunlessConnect(t *testing.T, n *node) {
	lab.Program(t, "docker")
	// The node gets the image's name from the other node, because there is no
	// registry.
	n.mustDocker("run", "-d", "--name", "joiner", "-p", "8081:80", "team/app:1")
	n.mustDocker("network", "connect", "net", "joiner")
	// The host name stands for the present addresses.
	address := n.mustDocker("inspect", "-f", `{{(index .NetworkSettings.Networks "net").IPAddress}}`, "joiner")
	if hosts := n.mustDocker("exec", "joiner", "cat", "/etc/hosts"); !strings.Contains(hosts, address+"\t") {
		t.Errorf("/etc/hosts lacks %s: %s", address, hosts)
	}
	n.waitBothReplicas("a container that was connected while it ran", func() result { return dockerCLI(n, curlAfter("http://app/", "exec", "joiner")...) })
	n.waitAnswer("http://127.0.0.1:8081/")
	n.mustDocker("rm", "-f", "joiner")
}

// testTunlessHostNetwork: on the machine's network the names are the machine's, unless the user
// says otherwise.
func testTunlessHostNetwork(t *testing.T, n *node) {
	lab.Program(t, "docker")
	machine, err := os.ReadFile("/etc/hosts")
	if err != nil {
		t.Fatal(err)
	}
	got := n.mustDocker("run", "--rm", "--network", "host", "--dns", "192.0.2.5", "team/app:1", "cat", "/etc/resolv.conf", "/etc/hosts")
	if want := "nameserver 192.0.2.5\n" + strings.TrimSpace(string(machine)); got != want {
		t.Errorf("names on the machine's network:\n%s\nwant\n%s", got, want)
	}
}

func testTunlessRestart(t *testing.T, n *node) {
	before := n.must("exec", "app.1", "cat", "/proc/1/stat")
	n.kill()
	n.up("--tun", "never")
	n.waitBothReplicas("after a restart of their node", n.fetchAtPort)
	after := n.must("exec", "app.1", "cat", "/proc/1/stat")
	if began := 21; strings.Fields(after)[began] != strings.Fields(before)[began] {
		t.Error("the container was started again")
	}
}
