package e2e

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/sandbox/container"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/gocmd"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// ovndPath is the program under test.
var ovndPath string

func TestMain(m *testing.M) {
	if os.Getenv(agentEnv) != "" {
		agentMain()
	}
	if what := os.Getenv(breakEnv); what != "" {
		breakMain(what)
	}
	for _, name := range []string{"CI", "CI_JOB_ID", "GITHUB_RUN_ID", "EXECUTOR_NUMBER", "JENKINS_NODE_COOKIE", "RUNNER_TRACKING_ID"} {
		_ = os.Unsetenv(name) // the tests' users are in no CI job, even if the tests are
	}
	relaxTimers()
	lab.Enter()
	lab.Shared()
	dir, err := os.MkdirTemp("", "ovnd-e2e-")
	if err != nil {
		fatal(err)
	}
	ovndPath = filepath.Join(dir, "ovnd")
	if err := gocmd.BuildOvnd(ovndPath, raceBuildEnv()...); err != nil {
		fatal(err)
	}
	// Tests wait for most of their time, so more of them run in parallel. A value on
	// the command line has priority.
	_ = flag.Set("test.parallel", strconv.Itoa(3*runtime.GOMAXPROCS(0)))
	code := m.Run()
	_ = os.RemoveAll(dir) // it is in a temporary directory
	os.Exit(code)
}

// relaxTimers lets the timers of all processes in the lab be half a millisecond late. Go's monitor thread otherwise wakes every
// 70 µs in each busy one, which takes a twentieth of the tests' CPU time. The long forms measure time.
func relaxTimers() {
	if tier.Soaking() {
		return
	}
	runtime.LockOSThread()                                                         // lab.Enter starts its child from this thread
	_ = unix.Prctl(unix.PR_SET_TIMERSLACK, uintptr(500*time.Microsecond), 0, 0, 0) // without it the tests are only slower
}

func fatal(err error) {
	fmt.Fprintln(os.Stderr, "e2e:", err)
	os.Exit(1)
}

// userID is the user that runs ovnd. It is not root, and has no capabilities in its
// namespaces.
const userID = 1000

// ordinaryUser makes cmd run as userID in a new user namespace. The kernel removes all
// capabilities when a user other than root executes a program (capabilities(7)). It
// never had any in the parent's namespaces. If [lab.AsRoot], cmd runs as root instead.
func ordinaryUser(cmd *exec.Cmd) {
	if !lab.AsRoot() {
		inUserNamespace(cmd, userID)
	}
}

// needsOrdinaryUser skips a test of something that is different for root.
func needsOrdinaryUser(t *testing.T, why string) {
	t.Helper()
	if lab.AsRoot() {
		t.Skip("not with nodes of root: " + why)
	}
}

// inUserNamespace makes cmd run as a user of a new user namespace.
func inUserNamespace(cmd *exec.Cmd, id int) {
	if cmd.SysProcAttr == nil {
		cmd.SysProcAttr = &syscall.SysProcAttr{}
	}
	cmd.SysProcAttr.Cloneflags |= syscall.CLONE_NEWUSER
	cmd.SysProcAttr.UidMappings = []syscall.SysProcIDMap{{ContainerID: id, HostID: os.Getuid(), Size: 1}}
	cmd.SysProcAttr.GidMappings = []syscall.SysProcIDMap{{ContainerID: id, HostID: os.Getgid(), Size: 1}}
}

// A node is an ovnd with its own state directory.
type node struct {
	t        *testing.T
	host     *lab.Host
	name     string
	addr     string // the advertised address
	stateDir string
	log      string
	began    int64    // offset in the log at which the last run begins
	env      []string // further environment of its commands
	exe      string   // the program of its commands
	process  *lab.Process
	owner    *lab.Process // keeps the user namespace of byOwner
}

// newNode prepares a node without starting it.
func newNode(t *testing.T, host *lab.Host, name, addr string) *node {
	t.Helper()
	dir, err := os.MkdirTemp("", "ovnd-"+name+"-") //nolint:usetesting // the path of t.TempDir is too long for sockets
	if err != nil {
		t.Fatal(err)
	}
	n := &node{t: t, host: host, name: name, addr: addr, exe: ovndPath, stateDir: filepath.Join(dir, "s"), log: filepath.Join(dir, "log")}
	t.Cleanup(func() {
		n.killTasks()
		_ = os.RemoveAll(dir)
	})
	t.Cleanup(n.checkLog)
	return n
}

// killTasks kills what a node that was killed has left: it would go on for five minutes,
// beside other tests. Only root may see whose the processes are.
func (n *node) killTasks() {
	processes, _ := filepath.Glob("/proc/[0-9]*") // the pattern is valid
	for _, dir := range processes {
		name, _ := os.ReadFile(filepath.Join(dir, "cmdline")) // it may have ended
		if !bytes.HasPrefix(name, []byte("ovnd-init\x00")) {
			continue
		}
		environ, _ := os.ReadFile(filepath.Join(dir, "environ"))
		if pid, err := strconv.Atoi(filepath.Base(dir)); err == nil && bytes.Contains(environ, []byte("OVND_STATE_DIR="+n.stateDir+"\x00")) {
			_ = syscall.Kill(pid, syscall.SIGKILL) // it may have ended
		}
	}
}

// of returns the node for a parallel subtest, which fails if the node reports an error.
func (n *node) of(t *testing.T) *node {
	here := *n
	here.t = t
	return &here
}

// checkLog fails the test if the log contains messages that a node must never print. It
// shows the log if the test has failed.
func (n *node) checkLog() {
	text, _ := os.ReadFile(n.log) // there is no log if the node was not started
	for _, bad := range []string{"DATA RACE", "panic: ", "fatal error: "} {
		if _, report, found := strings.Cut(string(text), bad); found {
			n.t.Errorf("%s: %s%.4000s", n.name, bad, report)
		}
	}
	n.checkRaces()
	if n.t.Failed() {
		n.dumpLog()
	}
}

func (n *node) dumpLog() {
	text, err := os.ReadFile(n.log)
	if err != nil {
		return
	}
	lines := strings.Split(string(text), "\n")
	if len(lines) > 60 {
		lines = lines[len(lines)-60:]
	}
	n.t.Logf("log of %s:\n%s", n.name, strings.Join(lines, "\n"))
}

// up starts the node in the foreground, as a child process of the test, and waits until
// it answers.
func (n *node) up(args ...string) *node {
	n.t.Helper()
	args = append([]string{"up", "--foreground", "--hostname", n.name, "--advertise-addr", n.addr}, args...)
	n.start(args...)
	n.waitReady()
	return n
}

func (n *node) start(args ...string) {
	n.t.Helper()
	out, err := os.OpenFile(n.log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		n.t.Fatal(err)
	}
	defer out.Close()
	if n.began, err = out.Seek(0, io.SeekEnd); err != nil {
		n.t.Fatal(err)
	}
	cmd := n.command(context.Background(), args...)
	cmd.Stdout, cmd.Stderr = out, out
	n.process = n.host.Start(cmd)
}

func (n *node) waitReady() {
	n.t.Helper()
	eventually.NoError(n.t, "node "+n.name+" is ready", func() error {
		select {
		case <-n.process.Done():
			n.t.Fatalf("node %s ended: %v", n.name, n.process.Wait())
		default:
		}
		_, err := n.tryStatus()
		return err
	})
}

// askNode calls the node's API directly. Starting a command takes a tenth of a second
// of CPU time, which is too much for tests that check a condition repeatedly.
func askNode[T any](n *node, call func(*client.Client, context.Context) (T, error)) (T, error) {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	api, err := client.New("unix://" + filepath.Join(n.stateDir, "run", "ovnd.sock"))
	if err != nil {
		var none T
		return none, err
	}
	defer api.Close()
	return call(api, ctx)
}

func (n *node) tryStatus() (types.Status, error) { return askNode(n, (*client.Client).Status) }

// command returns an ovnd command of this node's user.
func (n *node) command(ctx context.Context, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, n.exe, args...)
	home := filepath.Dir(n.stateDir)
	cmd.Dir = home
	cmd.Env = append(os.Environ(), "OVND_STATE_DIR="+n.stateDir, "HOME="+home, "XDG_RUNTIME_DIR=", "OVND_HOST=")
	cmd.Env = append(cmd.Env, n.raceEnv()...)
	cmd.Env = append(cmd.Env, n.env...)
	cmd.Env = slices.DeleteFunc(cmd.Environ(), func(v string) bool { return v == "OVND_STATE_DIR=" }) // by which a test unsets it
	ordinaryUser(cmd)
	return cmd
}

// A result is the output and the exit status of a command.
type result struct {
	stdout, stderr string
	code           int
}

// run runs a command and waits for its end.
func (n *node) run(args ...string) result {
	n.t.Helper()
	return n.runWith(nil, args...)
}

// runWith is run with standard input.
func (n *node) runWith(stdin io.Reader, args ...string) result {
	n.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	cmd := n.command(ctx, args...)
	cmd.Stdin = stdin
	return n.resultOf(cmd)
}

// program runs a program on the machine as the node's user, with the given input.
func (n *node) program(stdin io.Reader, name string, args ...string) result {
	n.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	cmd := exec.CommandContext(ctx, lab.Program(n.t, name), args...)
	cmd.Env, cmd.Stdin = append(os.Environ(), "HOME="+filepath.Dir(n.stateDir)), stdin
	ordinaryUser(cmd)
	return n.resultOf(cmd)
}

// resultOf runs cmd on the node's machine and waits for its end.
func (n *node) resultOf(cmd *exec.Cmd) result {
	n.t.Helper()
	var stdout, stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	start := cmd.Start
	if cmd.Path == n.exe && cmd.SysProcAttr != nil && len(cmd.SysProcAttr.UidMappings) == 1 {
		var oneID *container.IDs
		start = func() error { return oneID.Start(cmd) } // which does not copy this large process
	}
	if err := n.host.Do(start); err != nil {
		n.t.Fatalf("%s: %v", cmd.Args, err)
	}
	_ = cmd.Wait() // the exit code says it
	return result{stdout.String(), stderr.String(), cmd.ProcessState.ExitCode()}
}

// try runs a command and returns its standard output. An exit status other than 0 is an
// error.
func (n *node) try(args ...string) (string, error) {
	n.t.Helper()
	r := n.run(args...)
	if r.code != 0 {
		return r.stdout, fmt.Errorf("ovnd %s on %s: exit %d\n%s%s", strings.Join(args, " "), n.name, r.code, r.stdout, r.stderr)
	}
	return r.stdout, nil
}

// must is try, but ends the test on an error. It removes trailing newlines.
func (n *node) must(args ...string) string {
	n.t.Helper()
	out, err := n.try(args...)
	if err != nil {
		n.t.Fatal(err)
	}
	return strings.TrimRight(out, "\n")
}

// tolerateAbsence makes the swarm wait longer than any test for a node that does not answer,
// instead of eleven seconds. Tasks then stay however slowly their node restarts. Call it on
// the manager before others join. The long forms keep the default.
func (n *node) tolerateAbsence() *node {
	n.t.Helper()
	if !tier.Soaking() {
		n.must("swarm", "update", "--dispatcher-heartbeat", "10m")
	}
	return n
}

// brief replaces SwarmKit's default delays of some seconds: before new tasks count as
// stable, and before an ended task is replaced.
const brief = "100ms"

// serve creates a service and waits until its tasks run.
func (n *node) serve(name string, args ...string) {
	n.t.Helper()
	n.must(append([]string{"service", "create", "-q", "--update-monitor", brief, "--restart-delay", brief, "--name", name}, args...)...)
}

// kill ends the node like a crash.
func (n *node) kill() { n.process.Kill() }

// suspend stops the node's process. It waits for all threads, which go on for a moment after SIGSTOP.
func (n *node) suspend() (pid int) {
	n.t.Helper()
	if n.process != nil {
		pid = n.process.Pid()
	} else { // the node is in the background
		pid = n.status().PID
	}
	if err := syscall.Kill(pid, syscall.SIGSTOP); err != nil {
		n.t.Fatal(err)
	}
	eventually.NoError(n.t, n.name+" has stopped", func() error {
		threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/status", pid)) // the pattern is valid
		for _, file := range threads {
			status, err := os.ReadFile(file)
			if err == nil && !bytes.Contains(status, []byte("State:\tT")) {
				return fmt.Errorf("%s is running", filepath.Dir(file))
			}
		}
		return nil
	})
	return pid
}

// waitLog waits until the node has logged text since its last start.
func (n *node) waitLog(text string) {
	n.t.Helper()
	eventually.NoError(n.t, "log of "+n.name+" says "+text, func() error { return n.logged(text) })
}

// logged returns an error unless the node has logged text since its last start.
func (n *node) logged(text string) error {
	if !strings.Contains(n.said(), text) {
		return errors.New("not yet")
	}
	return nil
}

// said returns the log since the node's last start.
func (n *node) said() string {
	n.t.Helper()
	log, err := os.ReadFile(n.log)
	if err != nil {
		n.t.Fatal(err)
	}
	return string(log[n.began:])
}

// down stops the node like a user does.
func (n *node) down() {
	n.t.Helper()
	n.must("down")
	<-n.process.Done()
}

// token returns the join token for a role. The node must be a manager.
func (n *node) token(role string) string {
	n.t.Helper()
	return n.must("swarm", "join-token", "-q", role)
}

// A sandbox is an `ovnd run` in the background.
type sandbox struct {
	node    *node
	process *lab.Process
	stdin   *os.File
	out     *lockedBuffer
}

// sandbox starts a command on the node, attached to networks.
func (n *node) sandbox(runArgs []string, argv ...string) *sandbox {
	n.t.Helper()
	args := append(append([]string{"run"}, runArgs...), append([]string{"--"}, argv...)...)
	return n.attend(n.command(context.Background(), args...))
}

// attend starts a command that reads lines from the test.
func (n *node) attend(cmd *exec.Cmd) *sandbox {
	n.t.Helper()
	stdinR, stdinW, err := os.Pipe()
	if err != nil {
		n.t.Fatal(err)
	}
	s := &sandbox{node: n, stdin: stdinW, out: &lockedBuffer{}}
	cmd.Stdin, cmd.Stdout, cmd.Stderr = stdinR, s.out, s.out
	s.process = n.host.Start(cmd)
	stdinR.Close()
	n.t.Cleanup(func() { stdinW.Close() })
	return s
}

// waitOutput waits for text in the output of the sandbox.
func (s *sandbox) waitOutput(text string) {
	s.node.t.Helper()
	eventually.NoError(s.node.t, "sandbox prints "+text, func() error {
		if strings.Contains(s.out.String(), text) {
			return nil
		}
		select {
		case <-s.process.Done():
			s.node.t.Fatalf("sandbox ended (%v) with:\n%s", s.process.Wait(), s.out.String())
		default:
		}
		return fmt.Errorf("printed so far:\n%s", s.out.String())
	})
}

// hostAgent starts an agent on the node's machine, outside of sandboxes, with further
// environment variables.
func hostAgent(n *node, env ...string) *sandbox {
	n.t.Helper()
	exe := testProgram(n.t)
	cmd := exec.Command(exe)
	cmd.Env = append(append(os.Environ(), agentEnv+"=1"), env...)
	return n.attend(cmd)
}

// writeFile creates a file that everybody can read.
func writeFile(t *testing.T, path string) {
	t.Helper()
	if err := os.Chmod(filepath.Dir(path), 0o755); err != nil { //nolint:gosec // for a test
		t.Fatal(err)
	}
	if err := os.WriteFile(path, nil, 0o644); err != nil { //nolint:gosec // for a test
		t.Fatal(err)
	}
}
