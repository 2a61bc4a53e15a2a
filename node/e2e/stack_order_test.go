package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// deployFile deploys a stack from the standard input. $DIR in it is the node's home.
func (n *node) deployFile(stack, file string, flags ...string) result {
	file = strings.ReplaceAll(file, "$DIR", n.home())
	return n.runWith(strings.NewReader(file), append(append([]string{"stack", "deploy", "-c", "-"}, flags...), stack)...)
}

// wantResult checks the status of a command, and that its output matches patterns.
func (n *node) wantResult(r result, code int, patterns ...string) {
	n.t.Helper()
	for _, pattern := range patterns {
		if !regexp.MustCompile("(?m)" + pattern).MatchString(r.stdout + r.stderr) {
			n.t.Errorf("no %q in:\n%s%s", pattern, r.stdout, r.stderr)
		}
	}
	if r.code != code {
		n.t.Errorf("status %d, want %d:\n%s%s", r.code, code, r.stdout, r.stderr)
	}
}

func TestStackDeployment(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	n := singleNode(t)
	for name, test := range map[string]func(*node){"order": testStartOrder, "refusal": testRefusedStack, "wait": testStackWait} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(n.of(t))
		})
	}
}

const migrationStack = `services:
  migrate:
    image: host
    command: [sh, -c, "echo migration %s; test -e $DIR/go"]
    volumes: [$DIR/new/data:/srv]
  app:
    image: ovnd/whoami
    extra_hosts: ["a.test:192.0.2.1", "b.test:192.0.2.2"]
    depends_on: {migrate: {condition: service_completed_successfully}}
    deploy: {update_config: {monitor: 1ms}}
`

// testStartOrder: a migration holds the application back. It runs again if it has failed or changed, and only then.
func testStartOrder(n *node) {
	deploy := func(version string) result {
		return n.deployFile("o", fmt.Sprintf(migrationStack, version), "--detach=false")
	}
	tasks := func() string { return n.must("stack", "ps", "-q", "o") }
	n.wantResult(deploy("1"), 1, `^service o_migrate failed: non-zero exit \(1\)\n  \| migration 1\nNot deployed.*: o_app`)
	writeFile(n.t, filepath.Join(n.home(), "go"))
	n.wantResult(deploy("1"), 0, "^o_migrate: done\nCreating service o_app", "^o_app: ready")

	// Another client writes a list in another order.
	n.must("service", "update", "-q", "--host-rm", "a.test", "o_app")
	n.must("service", "update", "-q", "--host-add", "a.test:192.0.2.1", "o_app")
	before := tasks()
	n.wantResult(deploy("1"), 0)
	if after := tasks(); after != before {
		n.t.Errorf("the same file has replaced tasks: %q, then %q", before, after)
	}
	n.wantResult(deploy("2"), 0, "^o_migrate: done\nUpdating service o_app")
	n.wantResult(n.run("stack", "logs", "o"), 0, `^app\.1     \| .*HTTP on`, `^migrate\.1 \| migration 2$`)
	if log := n.must("stack", "logs", "o", "migrate"); strings.Count(log, "\n") != 2 {
		n.t.Errorf("want three runs of the migration:\n%s", log)
	}
	n.wantResult(n.run("stack", "logs", "o", "migrat"), 1, "Did you mean migrate")
}

// testRefusedStack: whoever refuses a part of a file, nothing is changed.
func testRefusedStack(n *node) {
	const good = "a: {image: ovnd/whoami, ports: ['8080:80'], deploy: {replicas: 0}"
	n.wantResult(n.deployFile("r", "services: {"+good+"}, old: {image: ovnd/whoami, deploy: {mode: global, placement: {constraints: [node.id==none]}}}}", "--detach=false"), 0)
	for z, want := range map[string]string{
		"z: {image: ovnd/whoami, sysctls: {vm.swappiness: 1}}":      "service r_z: sysctls is not supported",
		"z: {image: ovnd/whoami, healthcheck: {interval: 1us}}":     "service r_z: .*Interval",
		"z: {image: ovnd/whoami, ports: ['8080:81']}":               "port 8080 is already in use by service r_a",
		"z: {image: 'localhost:1/none'}":                            "service r_z: No such image",
		"z: {image: ovnd/whoami, networks: [small]}":                "(?s)network r_small: .*too small",
		"z: {image: ovnd/whoami, secrets: [outside]}":               "secret outside is external",
		"z: {image: ovnd/whoami, networks: [outside]}":              "network outside is external",
		"old: {image: ovnd/whoami, volumes: ['$DIR/refused/a:/a']}": "mode cannot change from global to replicated",
	} {
		file := "services: {" + good + ", hostname: changed, networks: [new], configs: [c]}, " + z + `}
networks: {new: , outside: {external: true}, small: {ipam: {config: [{subnet: 10.9.0.0/31}]}}}
secrets: {outside: {external: true}}
configs: {c: {content: text}}`
		r := n.deployFile("r", file, "--prune")
		if n.wantResult(r, 1, want); r.stdout != "" {
			n.t.Errorf("%s: a refused file has changed something:\n%s", z, r.stdout)
		}
	}
	if _, err := os.Stat(filepath.Join(n.home(), "refused")); err == nil {
		n.t.Error("a refused file has left the source of a bind mount")
	}
	n.wantResult(n.deployFile("r", "services: {b: {image: ovnd/whoami, ports: ['8080:80'], deploy: {replicas: 0}}}", "--prune"), 0, "Removing service r_a")
}

// testStackWait: the wait ends at a job's end, at a rollback and at the timeout.
func testStackWait(n *node) {
	const file = `services:
  job: {image: host, command: ["true"], deploy: {mode: replicated-job, replicas: 2}}
  web: {image: host, command: [sh, -c, "echo waiting; %s"], stop_grace_period: 1ms, %s}`
	const rollBack = "deploy: {update_config: {failure_action: rollback, monitor: %s}, rollback_config: {monitor: 1ms}}"
	deploy := func(command, keys string, flags ...string) result {
		return n.deployFile("w", fmt.Sprintf(file, command, keys), append(flags, "--detach=false")...)
	}
	n.wantResult(deploy("exec sleep 600", fmt.Sprintf(rollBack, "1ms")), 0, "^w_job: done", "^w_web: ready")
	n.wantResult(deploy("exit 1", fmt.Sprintf(rollBack, "1m")), 1, "^service w_web failed: its update was rolled back")
	n.wantResult(deploy("exec sleep 600", "healthcheck: {test: 'false', start_period: 1h}", "--timeout", "1s"), 1, `^service w_web is not ready after 1s`)
}
