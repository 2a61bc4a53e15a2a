package e2e

import (
	"net"
	"slices"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// wantMove runs a command that succeeds. It has to report the move of a fallback port, or none if move is empty.
func (n *node) wantMove(move string, command ...string) {
	n.t.Helper()
	var r result
	if command[0] == "docker" {
		r = dockerCLI(n, command[1:]...)
	} else {
		r = n.run(command...)
	}
	said := r.stdout + r.stderr
	if moves := strings.Count(said, "fallback for its") + strings.Count(said, "fallback is left"); r.code != 0 || !strings.Contains(said, move) || moves != min(len(move), 1) {
		n.t.Fatalf("%s: %+v, want %q", command, r, move)
	}
}

// waitAt waits until a port of the node leads to a task of ovnd/whoami that says text.
func (n *node) waitAt(port, text string) {
	n.t.Helper()
	eventually.True(n.t, "port "+port+" says "+text, func() bool {
		page, _ := n.tryGet("http://" + net.JoinHostPort(n.addr, port) + "/")
		return strings.Contains(page, text)
	})
}

func createWhoami(name string, flags ...string) []string {
	return slices.Concat([]string{"service", "create", "-d", "--stop-grace-period", brief, "--name", name}, flags, []string{"ovnd/whoami"})
}

// TestTakenFallbackPort: the command that takes a service's fallback port names that service, and its new port.
func TestTakenFallbackPort(t *testing.T) {
	tier.CI(t)
	needsOrdinaryUser(t, "root may open port 80")
	t.Parallel()
	n := singleNode(t)
	n.wantMove("", createWhoami("shop", "-p", "80:80")...)
	n.waitAt("8080", "service: shop")
	openings := func() int { return strings.Count(n.said(), "opened another one instead") }
	before := openings()
	if r := n.run(createWhoami("shop", "-p", "8080:80")...); r.code == 0 { // its name is checked after its ports
		t.Fatalf("a second service with one name: %+v", r)
	}
	if ports := n.status().Published; len(ports) != 1 || ports[0].At != 8080 || before == 0 || openings() != before {
		t.Errorf("a refused request has moved the port: %+v", ports)
	}
	n.wantMove("Service shop moves from port 8080 to port 18080 on node n1", createWhoami("admin", "-p", "8080:80")...)
	n.waitAt("8080", "service: admin")
	n.waitAt("18080", "service: shop")
}

// TestFallbackPortsChangeHands: each command says what the node then does.
func TestFallbackPortsChangeHands(t *testing.T) {
	tier.Full(t)
	needsOrdinaryUser(t, "root may open port 80")
	t.Parallel()
	lab.Program(t, "docker")
	for name, test := range map[string]func(*node){"services": testFallbacksOfServices, "stacks": testFallbacksOfStacks, "containers": testFallbacksOfContainers} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(nodeWithImage(t))
		})
	}
}

// TestFallbackPortOfOneNode: a port in host mode moves a fallback port only on the node of its task.
func TestFallbackPortOfOneNode(t *testing.T) {
	tier.Full(t)
	needsOrdinaryUser(t, "root may open port 80")
	t.Parallel()
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	m := newNode(t, hosts[0], "n1", addrs[0]).up()
	w := newNode(t, hosts[1], "n2", addrs[1]).up(m.joinArgs()...)
	m.wantMove("", createWhoami("shop", "-p", "80:80")...)
	w.waitAt("8080", "service: shop")
	m.wantMove("Service shop moves from port 8080 to port 18080 on node n2:",
		createWhoami("admin", "-p", "mode=host,published=8080,target=80", "--constraint", "node.hostname==n2")...)
	w.waitAt("18080", "service: shop")
	m.waitAt("8080", "service: shop")
	m.waitPrints("*:8080->80/tcp, *:18080->80/tcp", "service", "ls", "-f", "name=shop", "--format", "{{.Ports}}")
	m.wantMove("Service shop moves from port 8080 to port 18080 on node n1:",
		"service", "update", "-d", "--constraint-rm", "node.hostname==n2", "--replicas", "2", "admin")
	m.waitAt("18080", "service: shop")
}

func testFallbacksOfServices(n *node) {
	const moves, back = "Service shop moves from port 8080 to port 18080", "Service shop moves back from port 18080 to port 8080"
	step := func(move, port string, command ...string) {
		n.t.Helper()
		n.wantMove(move, command...)
		n.waitAt(port, "service: shop")
		n.waitPrints("*:"+port+"->80/tcp", "service", "ls", "-f", "name=shop", "--format", "{{.Ports}}")
	}
	step("", "8080", createWhoami("shop", "-p", "80:80")...)
	step("", "8080", createWhoami("admin", "-p", "8080:80/udp")...)
	step(moves, "18080", "docker", "service", "update", "-d", "--publish-add", "8080:80", "admin")
	n.waitAt("8080", "service: admin")
	step(back, "8080", "service", "rollback", "-d", "admin")
	step(moves, "18080", "service", "rollback", "-d", "admin")
	// SwarmKit tries only once to remove a task, and fails if the rollback changes that task at the same time.
	n.waitPrints("rollback_completed", "service", "inspect", "--format", "{{.UpdateStatus.State}}", "admin")
	step(back, "8080", "service", "scale", "-d", "admin=0")
	step(moves, "18080", "service", "scale", "-d", "admin=1")
	step("Service shop moves from port 18080 to port 28080", "28080", createWhoami("host", "-p", "mode=host,published=18080,target=80")...)
	n.wantMove("Service shop loses port 28080 on node n1, and is no longer reachable there", createWhoami("local", "-p", "127.0.0.1:28080:80")...)
	eventually.True(n.t, "the node has no port for shop", func() bool {
		page, _ := n.tryGet("http://" + n.addr + ":28080/")
		return page == "" && strings.Contains(n.run("status").stdout, "the alternative ports are in use")
	})
	step("", "8080", "service", "rm", "admin")
}

func testFallbacksOfStacks(n *node) {
	deploy := func(move, low, high string) {
		n.t.Helper()
		services := "services:\n"
		for name, port := range map[string]string{"a": low, "b": high} {
			services += "  " + name + `: {image: ovnd/whoami, stop_grace_period: 1s, ports: ["` + port + `:80"]}` + "\n"
		}
		n.wantMove(move, "stack", "deploy", "--detach", "-c", n.writeFile("stack.yml", services, 0o644), "s"+low)
	}
	deploy("Service s80_a moves from port 8080 to port 18080", "80", "8080")
	n.waitAt("8080", "service: s80_b")
	n.waitAt("18080", "service: s80_a")
	deploy("", "80", "8080")
	deploy("Service s80_a moves back from port 18080 to port 8080", "80", "9000")
	n.waitAt("8080", "service: s80_a")
	deploy("Service s80_a moves from port 8080 to port 18080", "80", "8080")
	n.waitAt("18080", "service: s80_a")
	deploy("", "8081", "81") // the second service never has the first fallback
	n.waitAt("18081", "service: s8081_b")
}

func testFallbacksOfContainers(n *node) {
	run := func(name, port string) []string {
		return []string{"docker", "run", "-d", "--name", name, "-e", "OVND_SERVICE_NAME=" + name, "-p", port + ":80", "--entrypoint", "ovnd-whoami", "team/app:1"}
	}
	n.wantMove("", createWhoami("shop", "-p", "80:80")...)
	n.waitAt("8080", "service: shop")
	n.wantMove("", run("any", "8080-8090")...)
	n.waitAt("8081", "service: any")
	n.waitAt("8080", "service: shop")

	var other net.Listener // of another program
	if err := n.host.Do(func() (err error) { other, err = net.Listen("tcp", n.addr+":18080"); return err }); err != nil {
		n.t.Fatal(err)
	}
	defer other.Close()
	n.wantMove("Service shop moves from port 8080 to port 28080 on this node", run("admin", "8080")...)
	n.waitAt("28080", "service: shop")
	n.wantMove("Service shop loses port 28080", createWhoami("last", "-p", "28080:80")...)
	n.waitAt("28080", "service: last")

	n.wantMove("", run("low", "90")...)
	n.waitAt("8090", "service: low")
	n.wantMove("Container low moves from port 8090 to port 18090 on node n1", createWhoami("high", "-p", "8090:80")...)
	n.waitAt("18090", "service: low")
	file := n.writeFile("app/compose.yml", `services: {web: {image: "team/app:1", entrypoint: ovnd-whoami, ports: ["18090:80"]}}`, 0o644)
	n.wantMove("Container low moves from port 18090 to port 28090 on this node", "compose", "-f", file, "up", "-d")
	n.waitAt("28090", "service: low")
	n.wantMove("", "compose", "-f", file, "up", "-d", "--force-recreate")

	file = n.writeFile("site/compose.yml", `services: {web: {image: "team/app:1", entrypoint: ovnd-whoami, ports: ["95:80"]}}`, 0o644)
	for range 2 { // the second container gets the port of the first
		n.wantResult(n.run("compose", "-f", file, "up", "-d", "--force-recreate"), 0, "published as port 8095")
	}
}
