package e2e

import (
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

const trapsSignals = `trap 'echo got USR1' USR1; trap 'exit 7' TERM; echo trapping; while :; do sleep 0.05; done`

// A pausedTask is slot 1 of the service db, which runs on a worker.
type pausedTask struct {
	manager *node
	id, pid string
}

// serveTraps creates db. Its grace period outlasts the test, so a stop has to let a paused task handle its signal.
func serveTraps(m *node, shell ...string) {
	m.t.Helper()
	m.serve("db", slices.Concat([]string{"--constraint", "node.role==worker", "--stop-grace-period", "1h"}, shell, []string{"-c", trapsSignals})...)
}

// pauseTask pauses db.1, once it runs and has set its traps.
func pauseTask(m *node) pausedTask {
	m.t.Helper()
	m.waitPrints("running", "container", "inspect", "-f", "{{.State.Status}}", "db.1")
	m.waitMentions("Running", "service", "ps", "--filter", "desired-state=running", "--format", "{{.CurrentState}}", "db")
	m.waitMentions("trapping", "logs", "db.1")
	m.must("pause", "db.1")
	id, pid, _ := strings.Cut(m.must("container", "inspect", "-f", "{{.Id}} {{.State.Pid}}", "db.1"), " ")
	p := pausedTask{m, id, pid}
	p.expectPaused()
	return p
}

func (p pausedTask) waitState(want string) {
	p.manager.t.Helper()
	p.manager.waitPrints(want, "container", "inspect", "-f", "{{.State.Status}} {{.State.ExitCode}}", p.id)
}

func (p pausedTask) expectPaused() {
	p.manager.t.Helper()
	p.waitState("paused 0")
	if stat, err := os.ReadFile("/proc/" + p.pid + "/stat"); !strings.Contains(strings.ToLower(string(stat)), ") t ") {
		p.manager.t.Fatalf("the process is not stopped: %s %v", stat, err)
	}
}

func (p pausedTask) waitGone() {
	p.manager.t.Helper()
	eventually.True(p.manager.t, "the paused process ends", func() bool {
		_, err := os.Stat("/proc/" + p.pid)
		return err != nil
	})
}

func TestPauseAndKillOnWorker(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	m, w := managerAndWorker(t)
	serveTraps(m, "host", "sh")
	p := pauseTask(m)
	w.mustPrint("(Paused)", "ps")
	m.refuses("already paused", "pause", "db.1")
	m.refuses("unpause the container", "exec", "db.1", "true")
	m.must("kill", "-s", "USR1", "db.1")
	p.expectPaused()
	m.must("unpause", "db.1")
	m.waitMentions("got USR1", "logs", "db.1")
	for signal, want := range map[string]string{"TERM": "exited 7", "KILL": "exited 137"} {
		p = pauseTask(m)
		m.must("kill", "-s", signal, "db.1")
		p.waitState(want)
	}
}

// A pause outlasts health checks and the node's process, but no way of stopping the task.
func TestPausedTaskStops(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	program := []string{"host", "sh"}
	image := []string{"--mount", "source=data,target=/data", "--entrypoint", "sh", "team/app:1"}
	for name, tt := range map[string]struct{ up, shell []string }{
		"program": {nil, program}, "program without TUN": {noTUN, program}, "container": {nil, image}, "container without TUN": {noTUN, image},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			hosts, addrs := oneMachine(t)
			m := newNode(t, hosts[0], "n1", addrs[0]).up().tolerateAbsence()
			w := newNode(t, hosts[1], "n2", addrs[1]).upInBackground(earlierProgram(t, "copy"), m.joinArgs(tt.up...)...)
			m.must("image", "load", "-i", saveImage(t, "team/app:1", runtime.GOARCH))
			// In a container whose command is process 1, this check fails if it runs during a pause.
			const check = `while read -r key state _; do [ "$key$state" != State:t ] || exit 1; done </proc/1/status`
			stopPausedTasks(m, w, append([]string{"--health-cmd", check, "--health-interval", "200ms", "--health-retries", "1"}, tt.shell...))
		})
	}
}

func stopPausedTasks(m, w *node, shell []string) {
	serveTraps(m, shell...)
	p := pauseTask(m)
	w.upgrade()
	p.expectPaused()
	m.must("unpause", "db.1")
	m.must("kill", "-s", "USR1", p.id)
	m.waitMentions("got USR1", "logs", p.id)

	p = pauseTask(m)
	m.must("kill", "db.1")
	p.waitState("exited 137")

	p = pauseTask(m)
	m.must("service", "update", "--force", "db")
	p.waitState("exited 7")

	p = pauseTask(m)
	m.must("node", "update", "--availability", "drain", w.name)
	p.waitState("exited 7")
	m.must("node", "update", "--availability", "active", w.name)

	p = pauseTask(m)
	m.must("service", "rm", "db")
	p.waitGone()

	serveTraps(m, shell...)
	p = pauseTask(m)
	w.byOwner(ovndPath, "down")
	p.waitGone()
}

func TestUpdateEndsIfNewTaskIsPaused(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	n := singleNode(t)
	n.serve("db", "host", "sleep", "1000")
	gate := filepath.Join(t.TempDir(), "gate")
	n.must("service", "update", "-d", "--health-cmd", ": >"+gate+"; sleep 1000", "--health-interval=100ms", "--health-timeout=10s", "--health-retries=3", "db")
	eventually.NoError(t, "the first check", func() error { _, err := os.Stat(gate); return err })
	n.must("pause", "db.1")
	n.waitMentions("failure or early termination", "service", "inspect", "-f", "{{.UpdateStatus.Message}}", "db")
}

// A private worker refuses, and one of the previous release does not.
func TestKillAndPauseRefused(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	hosts, addrs := oneMachine(t)
	m := newNode(t, hosts[0], "n1", addrs[0]).up()
	newNode(t, hosts[1], "old", addrs[1]).upInBackground(newestRelease(t), m.joinArgs()...)
	newNode(t, hosts[2], "private", addrs[2]).up(m.joinArgs("--no-remote-access")...)
	for _, name := range []string{"old", "private"} {
		m.serve(name, "--constraint", "node.hostname=="+name, "host", "sleep", "1000")
	}
	for _, action := range []string{"pause", "unpause", "kill"} {
		m.refuses("on private, but it was started with --no-remote-access", action, "private.1")
		m.must(action, "old.1")
	}

	m.must("network", "create", "--attachable", "net")
	m.startAgent("--network", "net", "--name", "box").addr()
	m.refuses("it belongs to `ovnd run`", "pause", "box")
}

func TestTestEndsWithPausedTasks(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	n := testUser(t)
	file := n.writeFile("paused.yml", "services: {db: {image: ovnd/whoami, stop_grace_period: 1h, deploy: {replicas: 2}}}", 0o600)
	const script = `ovnd pause db.1 db.2 >/dev/null; ovnd container inspect -f '{{.State.Pid}}' db.1 db.2`
	r := n.run("test", "-c", file, "--nodes", "2", "--", lab.Program(t, "sh"), "-ec", script)
	n.wantTest(r, 0, `^\d+\n\d+$`)
	for pid := range strings.FieldsSeq(r.stdout) {
		pausedTask{manager: n, pid: pid}.waitGone()
	}
}
