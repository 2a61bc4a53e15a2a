package e2e

import (
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// confinedFile has services that its keys confine.
const confinedFile = `
x-app: &app {image: "team/app:1", stop_grace_period: 0s, entrypoint: [sleep, "1000"]}
services:
  alone: {<<: *app, network_mode: none, security_opt: [no-new-privileges]}
  local: {<<: *app, ports: ["8081:80", "127.0.0.2:8082:80"]}
networks:
  default: {driver: bridge, driver_opts: {com.docker.network.bridge.host_binding_ipv4: 127.0.0.1}}
`

// A file confines its services as a stack under the name docker, and as a Compose project.
func TestConfinedFile(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	n := nodeWithImage(t)
	docker := n.as("docker")
	docker.env = append(docker.env, "DOCKER_HOST=", "DOCKER_CONTEXT=", "DOCKER_CONFIG=")
	file := readableFile(t, "compose.yml", confinedFile)
	n.must("compose", "-f", file, "-p", "p", "up", "-d", "local")
	n.wantResult(n.run("port", "p-local-1"), 0, `127\.0\.0\.1:8081$`, `127\.0\.0\.2:8082$`)
	n.must("compose", "-f", file, "-p", "p", "down")

	docker.must("stack", "deploy", "-c", file, "s")
	n.awaitTask("s_local", "Running")
	n.wantResult(n.run("ps", "--format", "{{.Ports}}"), 0, `127\.0\.0\.1:8081->`, `127\.0\.0\.2:8082->`)
	n.awaitTask("s_alone", "Running")
	n.wantResult(n.run("exec", "s_alone.1", "sh", "-c", `while read -r line; do echo "$line"; done </proc/self/status`), 0, `^NoNewPrivs:\s+1$`)
	routes := n.must("exec", "s_alone.1", "sh", "-c", `while read -r device to rest; do echo "to $to"; done </proc/net/route`)
	if strings.Contains(routes, "to 00000000") {
		t.Errorf("a task with network_mode: none has a default route:\n%s", routes)
	}

	n.must("network", "create", "--attachable", "--label", "com.docker.stack.namespace=o", "open")
	for file, refusal := range map[string]string{
		"{services: {a: {image: ovnd/whoami}}, networks: {default: {name: open, external: true, internal: true}}}": "is not internal",
		"{services: {a: {image: ovnd/whoami}}, networks: {default: {name: open}}}":                                 "attachable: false",
		"{services: {a: {image: team/other, pull_policy: never}}}":                                                 "pull_policy: never",
	} {
		n.wantResult(n.deployFile("o", file), 1, refusal)
	}
}

// Without TUN a program is closed as far as the node can, and else refused.
func TestConfinedWithoutTUN(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	hosts, addrs := oneMachine(t)
	n := newNode(t, hosts[0], "n1", addrs[0]).up("--tun", "never")
	for _, file := range []string{
		"{services: {a: {image: ovnd/whoami}}, networks: {default: {internal: true}}}",
		"{services: {a: {image: ovnd/whoami, network_mode: none}}}",
	} {
		n.wantResult(n.deployFile("s", file), 1, "cannot run a task with only internal networks")
	}
	n.wantResult(n.deployFile("s", `{services: {a: {image: host, command: [grep, -q, "NoNewPrivs:.1", /proc/self/status], `+
		`security_opt: [no-new-privileges], deploy: {mode: replicated-job, restart_policy: {condition: none}}}}}`, "--detach=false"), 0)

	ss := lab.Program(t, "ss")
	n.serve("files", "--env", "PORT=80", "host", "sh", "-c", "exec "+lab.Program(t, "python3")+` -m http.server -d /nonexistent "$PORT"`)
	eventually.True(t, "a port that is not published is bound to loopback", func() bool { return strings.Contains(n.program(nil, ss, "-Hltn").stdout, "%lo:2") })
}
