package e2e

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestUpgrade replaces two managers, a worker and a guest one by one, under load on an encrypted network. No task
// restarts, and only the connections end that "Connections" in docs/guides/upgrade.md lists.
//
// It runs alone. Its load takes most of a core for as long as it lasts, so beside other swarms it takes many times as long.
func TestUpgrade(t *testing.T) {
	t.Run("copy", func(t *testing.T) {
		s := newLoadedSwarm(t, earlierProgram(t, "copy"))
		s.rollOut("upgrade", ovndPath, s.nodes)
		s.controlOldTask()
		s.finish()
	})
	t.Run("release", func(t *testing.T) {
		tier.CI(t)
		earlier := newestRelease(t)
		s := newLoadedSwarm(t, earlier)
		s.rollOut("upgrade", ovndPath, s.nodes)
		s.controlOldTask()
		slices.Reverse(s.nodes)
		s.rollOut("way back", earlier, s.nodes)
		s.finish()
	})
}

// TestFailedUpgradeStepsBack kills the new version late in its start. The previous release then runs again in the same
// state directory, with the same task and the same socket for its published port.
func TestFailedUpgradeStepsBack(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	earlier := newestRelease(t)
	hosts, addrs := oneMachine(t)
	n := newNode(t, hosts[0], "n1", addrs[0]).upInBackground(earlier)
	n.serve("echo", "-p", "7000:7", "ovnd/whoami")
	before := taskPIDs(n)

	// The test gets the lock of the agent's database when the old node ends, so the new one has to wait for it.
	db, err := os.Open(filepath.Join(n.stateDir, "swarm", "worker", "tasks.db"))
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	locked := make(chan error, 1)
	go func() { locked <- syscall.Flock(int(db.Fd()), syscall.LOCK_EX) }()
	upgrade := n.attend(n.ownerCommand(ovndPath, "upgrade", "--no-check")) // the check would open the database too
	eventually.True(t, "the old node ends", func() bool { return len(locked) > 0 })
	var pid int
	eventually.True(t, "the new node opens the database", func() bool {
		pid = processWithFile(ovndPath, db.Name())
		return pid > 0
	})
	waiting := make(chan error, 1)
	go func() {
		c, err := n.openEcho("tcp", 7000)
		if err == nil {
			err = c.Close()
		}
		waiting <- err
	}()
	if err := errors.Join(<-locked, syscall.Kill(pid, syscall.SIGKILL), db.Close()); err != nil {
		t.Fatal(err)
	}

	upgrade.waitOutput("The previous version runs again")
	n.wantProgram(earlier)
	if err := <-waiting; err != nil {
		t.Errorf("a client of the published port: %v", err)
	}
	n.waitAsBefore(before, func() string { return taskPIDs(n) })
	n.must("service", "update", "-q", "--force", "echo")
	n.upgrade()
}

// processWithFile returns the ID of a process that runs a program and has a file open, or 0.
func processWithFile(program, file string) (pid int) {
	links, _ := filepath.Glob("/proc/[0-9]*/exe") // the pattern is valid
	for _, link := range links {
		if exe, _ := os.Readlink(link); exe != program {
			continue
		}
		fds, _ := filepath.Glob(filepath.Join(filepath.Dir(link), "fd", "*"))
		if slices.ContainsFunc(fds, func(fd string) bool { path, _ := os.Readlink(fd); return path == file }) {
			_, _ = fmt.Sscanf(link, "/proc/%d", &pid) // the pattern has matched
			return pid
		}
	}
	return 0
}

// TestGoBack takes a swarm and a guest that this version has created back to the previous release, as
// docs/guides/upgrade.md describes.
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
	n.wantProgram(program)
}

func (n *node) wantProgram(program string) {
	n.t.Helper()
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
