package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/ovnd/ovnd/internal/testutil/tier"
	"github.com/ovnd/ovnd/lab"
)

// TestUpgrade replaces the nodes of a swarm one by one, while tasks, commands of `ovnd run`
// and a connection continue.
func TestUpgrade(t *testing.T) {
	t.Parallel()
	fromCopy(t, upgradeSwarm)
	fromEarlier(t, firstRelease, upgradeSwarm)
}

func upgradeSwarm(t *testing.T, earlier string) {
	hosts, addrs := oneMachine(t)
	m := newNode(t, hosts[0], "n1", addrs[0]).upInBackground(earlier).tolerateAbsence()
	w := newNode(t, hosts[1], "n2", addrs[1]).upInBackground(earlier, "--join", m.token("worker"), hostPort(m.addr, 2377))
	m.must("network", "create", "--attachable", "net")
	m.serve("web", "--replicas", "2", "--network", "net", "-p", "8080:80", "ovnd/whoami")
	m.serve("talk", "--constraint", "node.hostname==n2", "--env", "WORD=hello", "host", "sh", "-c", "echo $WORD; exec sleep 10000")
	here, there := m.startAgent("--network", "net", "--name", "here"), w.startAgent("--network", "net", "--name", "there")
	outside := startHostAgent(m)
	here.waitFetch("http://web/", 2)
	here.open(there.addr())
	here.mustAsk(nil, "exchange")
	tasks := func() string {
		return sortLines(m.must("service", "ps", "web", "talk", "--format", "{{.ID}} {{.DesiredState}}")) + "\n" + taskPIDs(m) + "\n" + taskPIDs(w)
	}
	before := tasks()

	for _, n := range []*node{w, m} {
		n.upgrade()
		here.mustAsk(nil, "exchange")
		here.waitFetch("http://web/", 2)
		outside.waitFetch("http://"+n.addr+":8080/", 2)
	}
	testUpgradeKeepsServiceConnections(m, w)
	m.waitPrints("Ready\nReady", "node", "ls", "--format", "{{.Status}}")
	if after := tasks(); after != before {
		t.Errorf("the tasks were\n%s\nand are\n%s", before, after)
	}

	m.waitPrints("hello", "service", "logs", "--raw", "talk")
	if got := w.must("exec", "talk.1", "sh", "-c", "echo $WORD"); got != "hello" {
		t.Errorf("exec in a task of the earlier version prints %q", got)
	}
	m.must("service", "update", "-q", "--force", "web")
	here.waitFetch("http://web/", 2)
	m.must("service", "rm", "web", "talk")
	for _, n := range []*node{m, w} {
		n.waitPrints("", "ps", "-q", "--filter", "label=com.docker.swarm.task")
	}
}

// testUpgradeKeepsServiceConnections upgrades the client's node once more, because the releases
// did not save their flows. The client has a connection to each task of the service web. The flow log still
// knows who opened them.
func testUpgradeKeepsServiceConnections(client, other *node) {
	const script = `until exec 3<>/dev/tcp/web/7 4<>/dev/tcp/web/7; do sleep 0.2; done; echo open
		while read word; do for fd in 3 4; do echo $word >&$fd; until [ "$got" = $word ]; do read got <&$fd || exit; done; got=; done; echo "heard $word"; done`
	s := client.sandbox([]string{"--network", "net", "--name", "pool"}, lab.Program(client.t, "bash"), "-c", script)
	defer func() {
		s.stdin.Close()
		<-s.process.Done()
	}()
	exchange := func(word string) {
		fmt.Fprintln(s.stdin, word)
		s.waitOutput("heard " + word)
	}
	exchange("before")
	before, _ := strconv.Atoi(client.must("flows", "--from", "pool", "--to", "web", "--format", "{{.Bytes}}"))
	client.upgrade()
	exchange("after")
	other.upgrade()
	exchange("again")
	client.waitFlows([]string{fmt.Sprint("container:pool web 7 ok 2 ", before+4*len("after\nagain\n"))}, "--from", "pool", "--to", "web")
}

// TestGoBack takes a swarm and its guest back to the newest release, as docs/guides/upgrade.md describes.
func TestGoBack(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	lab.Program(t, "curl")
	old := newestRelease(t)
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	m := newNode(t, hosts[0], "n1", addrs[0]).upInBackground(ovndPath).tolerateAbsence()
	w := newNode(t, hosts[1], "n2", addrs[1]).upInBackground(ovndPath, "--join", m.token("worker"), hostPort(m.addr, 2377))
	m.must("network", "create", "--attachable", "--opt", "encrypted", "net")
	m.serve("web", "--replicas", "2", "--network", "net", "ovnd/whoami")
	guest := newNode(t, hosts[2], "laptop", "")
	guest.byOwner(ovndPath, "up", "--hostname", guest.name, "--join", m.must("invite", "create", "-q", "team", "--network", "net", "--uses", "1"))
	t.Cleanup(guest.killByPID)
	client := w.startAgent("--network", "net")
	client.waitFetch("http://web/", 2)

	guest.replaceBy(old)
	for _, n := range []*node{w, m} {
		before := taskPIDs(n)
		n.replaceBy(old)
		client.waitFetch("http://web/", 2)
		if after := taskPIDs(n); after != before {
			t.Errorf("the tasks of %s were\n%s\nand are\n%s", n.name, before, after)
		}
	}
	m.must("service", "update", "-q", "--force", "web")
	client.waitFetch("http://web/", 2)
	guest.waitPage("web")
}

// TestUpgradeOutside upgrades a node that has left its swarm. It stays outside, although its
// command line tells it to join.
func TestUpgradeOutside(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	hosts, addrs := oneMachine(t)
	m := newNode(t, hosts[0], "n1", addrs[0]).up()
	w := newNode(t, hosts[1], "n2", addrs[1]).upInBackground(ovndPath, "--join", m.token("worker"), hostPort(m.addr, 2377))
	w.must("swarm", "leave")
	w.byOwner(ovndPath, "upgrade")
	if state := w.must("status", "--format", "{{.State}}"); state != "inactive" {
		t.Errorf("after the upgrade the node is %s", state)
	}
	if out := w.must("up"); !strings.Contains(out, "in no swarm.\nTo start one: ovnd") {
		t.Errorf("up says %q", out)
	}
	w.byOwner(ovndPath, "down")
	w.byOwner(ovndPath, "up")
	if state := w.must("status", "--format", "{{.State}}"); state != "active" {
		t.Errorf("after down and up the node is %s", state)
	}
}

// upInBackground starts a node as a user does, with a program that its commands use too.
func (n *node) upInBackground(program string, args ...string) *node {
	n.t.Helper()
	n.exe = program
	n.byOwner(program, append([]string{"up", "--hostname", n.name, "--advertise-addr", n.addr}, args...)...)
	n.t.Cleanup(n.killByPID)
	return n
}

// upgrade replaces a node in the background by the program under test.
func (n *node) upgrade() {
	n.t.Helper()
	n.replaceBy(ovndPath)
}

// replaceBy replaces a node in the background by a program, which may be an older one.
func (n *node) replaceBy(program string) {
	n.t.Helper()
	n.exe = program
	n.byOwner(program, "upgrade")
	if path, err := os.Readlink(fmt.Sprintf("/proc/%d/exe", n.status().PID)); path != program {
		n.t.Fatalf("after the upgrade %s runs %q: %v", n.name, path, err)
	}
}

// killByPID kills a node in the background, which is not a child process of the test. If the
// test has failed, the node's log becomes part of the test's.
func (n *node) killByPID() {
	if s, err := n.tryStatus(); err == nil && s.PID > 0 {
		_ = syscall.Kill(s.PID, syscall.SIGKILL) // it may have ended
	}
	if log, err := os.ReadFile(filepath.Join(n.stateDir, "ovnd.log")); err == nil {
		_ = os.WriteFile(n.log, log, 0o600) // for checkLog
	}
}

// byOwner runs a program in the same user namespace each time, like all commands of a user.
// Other commands in this package have separate ones, and may not inspect each other's
// processes.
func (n *node) byOwner(program string, args ...string) {
	n.t.Helper()
	if text, err := n.tryByOwner(program, args...); err != nil {
		n.t.Fatalf("%s %s: %v: %s", program, args, err, text)
	}
}

// ownerCommand returns the command of byOwner.
func (n *node) ownerCommand(program string, args ...string) *exec.Cmd {
	n.t.Helper()
	cmd := n.command(n.t.Context(), args...)
	cmd.Path, cmd.SysProcAttr = program, nil
	if !lab.AsRoot() {
		if n.owner == nil {
			keep := exec.Command("sleep", "infinity")
			ordinaryUser(keep)
			n.owner = n.host.Start(keep)
		}
		cmd.Path = lab.Program(n.t, "nsenter")
		cmd.Args = append([]string{"nsenter", "--user", "--preserve-credentials", "--target", strconv.Itoa(n.owner.Pid()), program}, args...)
	}
	return cmd
}

// tryByOwner is byOwner for a program that may fail. It returns the output.
func (n *node) tryByOwner(program string, args ...string) (string, error) {
	n.t.Helper()
	cmd := n.ownerCommand(program, args...)
	out, err := os.Create(n.log)
	if err != nil {
		n.t.Fatal(err)
	}
	defer out.Close()
	cmd.Stdout, cmd.Stderr = out, out // the node would keep a pipe open for ever
	if err = n.host.Do(cmd.Start); err == nil {
		err = cmd.Wait()
	}
	text, _ := os.ReadFile(n.log)
	return string(text), err
}
