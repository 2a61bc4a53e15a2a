package e2e

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// exitsWithCode is the command of a task that prints a line, and exits with $CODE.
var exitsWithCode = []string{"host", "sh", "-c", `echo "see \"docker service ls\": $CODE"; exit $CODE`}

// lastLine matches that line for the code 3. Errors of ovnd's own would have "ovnd" for "docker".
const lastLine = `^  \| see "docker service ls": 3$`

// service runs a subcommand of `service`. words is split at spaces.
func (n *node) service(words string, command ...string) result {
	n.t.Helper()
	return n.run(append(strings.Fields("service "+words), command...)...)
}

func runWaits(t *testing.T, tests map[string]func(*node)) {
	t.Helper()
	n := singleNode(t)
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(n.of(t))
		})
	}
}

// TestWaitsEnd: each command that waits ends with the right status. Package rollout has the table of all cases.
func TestWaitsEnd(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	runWaits(t, map[string]func(*node){"job": testWaitForJob, "cron": testWaitForCron, "as docker": testWaitAsDocker, "signs": testSignsOfLife})
}

// testSignsOfLife: a server's node says that it serves, with or without a known port, and only the user's monitor time is stored.
func testSignsOfLife(n *node) {
	n.wantResult(n.service("create --name server --update-order start-first ovnd/whoami"), 0, "converged$")
	n.wantResult(n.service("create --name checked --health-cmd true --health-interval 100ms host sleep 600"), 0, "converged$")
	n.wantResult(n.service("update --update-parallelism 2 checked"), 0, "converged$")
	n.wantResult(n.service("create --name silent --update-monitor "+brief+" host sleep 600"), 0, "converged$")
	for name, want := range map[string]string{"server": model.TaskServes, "checked": model.TaskServes, "silent": "started"} {
		task := strings.TrimSpace(n.must("service", "ps", "-q", name))
		n.wantResult(n.run("inspect", "-f", "{{.Status.Message}}", task), 0, "^"+want+"$")
		n.wantResult(n.service("inspect -f {{.Spec.UpdateConfig.Monitor}} "+name), 0, "^(5s|"+brief+")$")
	}
	n.must("service", "update", "-d", "--label-add", "a=b", "server")
	n.wantResult(n.service("inspect -f {{.PreviousSpec.UpdateConfig.Monitor}} server"), 0, "^0s$")

	n.wantResult(n.deployFile("gone", "services: {a: {image: ovnd/whoami, deploy: {replicas: 3}}}", "--detach=false"), 0)
	n.must("stack", "rm", "--detach=false", "gone")
	if left := n.must("ps", "-q", "-f", "name=gone_a"); left != "" {
		n.t.Errorf("these containers run after the stack's removal: %s", left)
	}
}

func testWaitForJob(n *node) {
	n.wantResult(n.service("create --name job --mode replicated-job --restart-condition none -e CODE=3", exitsWithCode...), 1,
		`^service job failed: non-zero exit \(3\)$`, lastLine)
	n.wantResult(n.service("update --env-add CODE=0 job"), 0, "^job complete$")
	n.wantResult(n.service("rollback -q job"), 1, lastLine)
	n.wantResult(n.service("scale absent=1 job=2"), 1, "absent not found", "^service job failed: 0 of 2", lastLine)
	n.wantResult(n.service("update --detach --force job"), 0)
}

func testWaitForCron(n *node) {
	n.wantResult(n.service("create --name cron --restart-delay 1h --update-monitor "+brief+" -e CODE=0", exitsWithCode...), 0, "^verify: Service .* converged$")
	n.wantResult(n.service("scale cron=2"), 0, "^overall progress: 2 out of 2 tasks$")
	const file = `services: {cron: {image: host/true, deploy: {restart_policy: {condition: any, delay: 1h}}}}`
	for range 2 { // the second deployment finds the task in its delay
		n.wantResult(n.deployFile("c", file, "--detach=false"), 0, "^c_cron: done; it runs again after 1h")
	}
}

func testWaitAsDocker(n *node) {
	n.exe = filepath.Join(n.home(), "docker")
	if err := os.Symlink(ovndPath, n.exe); err != nil {
		n.t.Fatal(err)
	}
	n.wantResult(n.service("create --name all --mode global-job --restart-max-attempts 1 --restart-delay 1ms -e CODE=3", exitsWithCode...), 1, lastLine)
	n.wantResult(n.service("rm all"), 0)
}

func TestMoreWaitsEnd(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	runWaits(t, map[string]func(*node){
		"retry": testWaitForRetry, "rollback": testWaitForRollback, "early end": testWaitForEarlyEnd, "others": testWaitWithOthers,
		"endless job": func(n *node) {
			n.wantResult(n.service("create -q --name endless --mode replicated-job --restart-delay 1s -e CODE=3", exitsWithCode...), 1, "attempts", lastLine, "keeps trying")
		},
		"port of a stopping task": func(n *node) {
			const slow = "--name slow --update-monitor " + brief + " --stop-signal WINCH --stop-grace-period 20s -p mode=host,published=7000,target=80 ovnd/whoami"
			for _, command := range []string{"create " + slow, "scale -d slow=0", "scale slow=1", "rm slow", "create " + slow} {
				n.wantResult(n.service(command), 0)
			}
		},
		"no node": func(n *node) {
			n.wantResult(n.service("create --name idle --mode global --constraint node.labels.a==b host/true"), 0, "no node is eligible")
			n.wantResult(n.service("create --name unplaced --constraint node.labels.a==b host/true"), 1, "^service unplaced failed: no suitable node")
		},
	})
}

func testWaitForRetry(n *node) {
	n.wantResult(n.service("create --name retry --mode replicated-job --restart-condition on-failure --restart-delay 1ms --mount type=bind,dst=/srv,src="+n.home(),
		"host", "sh", "-c", "! mkdir /srv/tried"), 0, "^failed: task 0", "^job complete$")
}

func testWaitForRollback(n *node) {
	n.serve("web", "--rollback-monitor", brief, "--update-failure-action", "rollback", "host", "sh", "-c", `[ "$CODE" ] || exec sleep 600; `+exitsWithCode[3])
	n.wantResult(n.service("update --update-monitor 1m --env-add CODE=3 web"), 1, "^service web failed: its update was rolled back", lastLine)
	n.wantResult(n.service("inspect -f {{.UpdateStatus.State}} web"), 0, "rollback_completed")
	n.wantResult(n.service("update --update-monitor 1m --update-failure-action pause --env-add CODE=3 web"), 1, "^service web failed: its update is paused", lastLine)
	n.wantResult(n.service("rollback web"), 0, "converged$")
	n.wantResult(n.service("scale web=0"), 0, "Service web converged$")
}

func testWaitForEarlyEnd(n *node) {
	n.wantResult(n.service("create --name early --restart-delay 1h -e CODE=0", exitsWithCode...), 0)
	n.wantResult(n.service("update --force early"), 0, "shows as paused")
	n.wantResult(n.service("update --force --update-failure-action rollback early"), 1, `rolled back: exit status 0.*"continue"`)
	n.wantResult(n.service("update --force --update-failure-action continue early"), 0, "converged$")
}

func testWaitWithOthers(n *node) {
	for text, disturb := range map[string]func(*sandbox){
		"continuing in background": func(s *sandbox) { _ = s.process.Signal(syscall.SIGINT) },
		"another command":          func(*sandbox) { n.must("service", "update", "-d", "--force", "long") },
		"it has been removed":      func(*sandbox) { n.must("service", "rm", "long") },
	} {
		create := n.attend(n.command(n.t.Context(), strings.Fields("service create --name long --mode replicated-job host sleep 600")...))
		create.waitOutput("1/1: running")
		disturb(create)
		create.waitOutput(text)
		if create.process.Wait() == nil {
			n.t.Errorf("%s: status 0", text)
		}
		n.service("rm long")
	}
}
