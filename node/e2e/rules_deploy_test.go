package e2e

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestDeployKeepsRules deploys with ovnd and with Docker's own CLI. Only the manager can tell their deploys from their updates.
func TestDeployKeepsRules(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	lab.Program(t, "docker")
	hosts, addrs := oneMachine(t)
	n := newNode(t, hosts[0], "n1", addrs[0]).up()
	file := filepath.Join(n.home(), "shop.yml")
	for stack, run := range map[string]func(...string) string{"ours": n.must, "theirs": n.mustDocker} {
		deploy := func(labels string) {
			text := "{version: '3.8', services: {db: {image: ovnd/whoami, deploy: {replicas: 0, labels: {" + labels + "}}}}}"
			if err := os.WriteFile(file, []byte(text), 0o644); err != nil {
				t.Fatal(err)
			}
			run("stack", "deploy", "--detach", "--resolve-image", "never", "-c", file, stack)
		}
		expect := func(want string) {
			t.Helper()
			const format = `{{index .Spec.Labels "ovnd.allow.80"}}/{{index .Spec.Labels "ovnd.allow.81"}}`
			if got := n.must("service", "inspect", "-f", format, stack+"_db"); got != want {
				t.Errorf("%s: the rules are %q, want %q", stack, got, want)
			}
		}
		deploy("ovnd.allow.80: nodes")
		run("service", "update", "--detach", "--label-add", "ovnd.allow.81=db", stack+"_db")
		deploy("ovnd.allow.80: nodes")
		expect("nodes/db")
		deploy("")
		expect("/db")
		run("service", "update", "--detach", "--label-rm", "ovnd.allow.81", stack+"_db")
		expect("/")
	}

	n.serve("web", "--update-failure-action", "rollback", "host", "sleep", "1000")
	n.must("service", "update", "--detach", "--update-monitor", "1m", "--label-add", "ovnd.allow.80=nodes", "--args", "false", "web")
	n.waitPrints("[sleep 1000] nodes", "service", "inspect", "-f", `{{.Spec.TaskTemplate.ContainerSpec.Args}} {{index .Spec.Labels "ovnd.allow.80"}}`, "web")
}
