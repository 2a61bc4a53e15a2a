package sandbox

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/proc/proctree"
	"github.com/ovnd/ovnd/internal/sandbox/internal/protocol"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// A cli is `ovnd run` in a separate process.
type cli struct {
	t      *testing.T
	cmd    *exec.Cmd
	in     io.WriteCloser
	lines  *bufio.Reader
	stderr strings.Builder
	wait   func() int // exit code, -1 if killed
}

// command returns the process that runs r, not yet started.
func (r testRun) command(t *testing.T) *exec.Cmd {
	t.Helper()
	b, err := json.Marshal(r)
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command("/proc/self/exe")
	cmd.Env = append(os.Environ(), runEnv+"="+string(b))
	return cmd
}

func startCLI(t *testing.T, r testRun) *cli {
	t.Helper()
	cmd := r.command(t)
	// A new session, so that the terminal of the tests has no influence.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	return startProcess(t, cmd)
}

func startProcess(t *testing.T, cmd *exec.Cmd) *cli {
	t.Helper()
	c := &cli{t: t, cmd: cmd}
	c.cmd.Stderr = &c.stderr
	in, err := c.cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	out, err := c.cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := c.cmd.Start(); err != nil {
		t.Fatal(err)
	}
	c.in, c.lines = in, bufio.NewReader(out)
	c.wait = sync.OnceValue(func() int {
		if err := c.cmd.Wait(); err != nil {
			if _, ok := errors.AsType[*exec.ExitError](err); !ok {
				t.Error(err)
			}
		}
		return c.cmd.ProcessState.ExitCode()
	})
	t.Cleanup(func() {
		_ = c.cmd.Process.Kill()
		c.wait()
	})
	return c
}

// expect waits for a line in the command's output.
func (c *cli) expect(want string) {
	c.t.Helper()
	line, err := c.lines.ReadString('\n')
	if got := strings.TrimSpace(line); got != want {
		c.t.Fatalf("output %q, error %v, want %q", got, err, want)
	}
}

// waitFor waits for a process with a name in the sandbox.
func (c *cli) waitFor(name string) {
	c.t.Helper()
	eventually.Within(patience).True(c.t, name+" starts", func() bool {
		return slices.ContainsFunc(proctree.Below(c.cmd.Process.Pid), func(pid int) bool {
			comm, err := os.ReadFile(fmt.Sprintf("/proc/%d/comm", pid))
			return err == nil && strings.TrimSpace(string(comm)) == name
		})
	})
}

func (c *cli) signal(s syscall.Signal) {
	c.t.Helper()
	if err := c.cmd.Process.Signal(s); err != nil {
		c.t.Fatal(err)
	}
}

func (c *cli) exits(want int) {
	c.t.Helper()
	if got := c.wait(); got != want {
		c.t.Errorf("exit code %d, want %d; stderr:\n%s", got, want, c.stderr.String())
	}
}

// prompt fails the test if f takes so long that it must have waited for a SIGKILL.
func prompt(t *testing.T, f func()) {
	t.Helper()
	start := time.Now()
	f()
	if took := time.Since(start); took >= protocol.EndGrace {
		t.Errorf("took %v: somebody was killed", took)
	}
}

func TestSignalsReachTheCommand(t *testing.T) {
	n := newFakeNode(t)
	for i, s := range []struct {
		name string
		sig  syscall.Signal
	}{
		{"HUP", unix.SIGHUP},
		{"INT", unix.SIGINT},
		{"QUIT", unix.SIGQUIT},
		{"TERM", unix.SIGTERM},
		{"USR1", unix.SIGUSR1},
		{"USR2", unix.SIGUSR2},
		{"WINCH", unix.SIGWINCH},
	} {
		t.Run(s.name, func(t *testing.T) {
			if signal.Ignored(s.sig) {
				t.Skip("ignored by who started the tests, as nohup does; see TestIgnoredSignalsStayIgnored")
			}
			script := `trap 'echo got; exit 9' ` + s.name + `; echo ready; while :; do sleep 0.02; done`
			c := startCLI(t, testRun{Spec: n.spec(10 + i), Args: []string{"sh", "-c", script}})
			c.expect("ready")
			c.signal(s.sig)
			c.expect("got")
			prompt(t, func() { c.exits(9) })
		})
	}
}

// A CI runner cancels a job with a signal to its process group.
func TestGroupSignalsReachTheCommandsGroup(t *testing.T) {
	const child = `trap "echo child" USR1; trap "echo cleaning; sleep 0.2 && echo cleaned; exit" TERM; echo ready; while :; do sleep 0.02; done`
	const parent = `trap "echo parent" USR2; trap : USR1; sh -c "$0" & while :; do wait; done`
	c := startCLI(t, testRun{Spec: newFakeNode(t).spec(3), Args: []string{"sh", "-c", parent, child}})
	defer time.AfterFunc(patience, func() { _ = c.cmd.Process.Kill() }).Stop()
	c.expect("ready")
	for range 3 {
		c.signal(unix.SIGUSR2) // it would kill the child
		c.expect("parent")
		_ = unix.Kill(-c.cmd.Process.Pid, unix.SIGUSR1)
		c.expect("child")
	}
	_ = unix.Kill(-c.cmd.Process.Pid, unix.SIGTERM)
	c.expect("cleaning")
	c.expect("cleaned") // although the parent has ended at once
	prompt(t, func() { c.exits(128 + int(unix.SIGTERM)) })
}

func TestCommandDiesOfSignal(t *testing.T) {
	n := newFakeNode(t)
	c := startCLI(t, testRun{Spec: n.spec(3), Args: []string{"sh", "-c", "echo ready; exec sleep 1000"}})
	c.expect("ready")
	c.signal(unix.SIGTERM)
	c.exits(128 + int(unix.SIGTERM))
}

// SIGINT and SIGQUIT reach all processes to which a terminal would send them.
func TestInterruptReachesTheGroup(t *testing.T) {
	n := newFakeNode(t)
	c := startCLI(t, testRun{Spec: n.spec(3), Args: []string{"sh", "-c", "sleep 1000; exit 7"}})
	// If only the shell got the signal, it would continue after the sleep.
	c.waitFor("sleep")
	c.signal(unix.SIGINT)
	c.exits(128 + int(unix.SIGINT))
}

// ignored reads SigIgn from /proc/PID/status. It omits signals 32 and 33, which belong
// to the C library and may be ignored by the program that starts the tests, such as GNU
// make.
func ignored(t *testing.T, mask string) uint64 {
	t.Helper()
	set, err := strconv.ParseUint(mask, 16, 64)
	if err != nil {
		t.Fatal(err)
	}
	return set &^ (1<<31 | 1<<32)
}

// Signals that nohup or a script's & ignores stay ignored.
func TestIgnoredSignalsStayIgnored(t *testing.T) {
	n := newFakeNode(t)
	r := testRun{Spec: n.spec(3), Args: []string{"sh", "-c", `grep SigIgn /proc/self/status; read x; exit 4`}}
	cmd := r.command(t)
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	cmd.Path, cmd.Args = "/bin/sh", []string{"sh", "-c", `trap "" HUP; exec "$0"`, self}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	in, _ := cmd.StdinPipe()
	out, _ := cmd.StdoutPipe()
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	defer cmd.Process.Kill()
	line, _ := bufio.NewReader(out).ReadString('\n')
	if got := strings.Fields(line); len(got) != 2 || ignored(t, got[1]) != 1 {
		t.Errorf("the command ignores other than SIGHUP: %q", line)
	}
	if err := cmd.Process.Signal(unix.SIGHUP); err != nil {
		t.Fatal(err)
	}
	in.Close()
	if err := cmd.Wait(); cmd.ProcessState.ExitCode() != 4 {
		t.Errorf("%v, want exit code 4", err)
	}
}

func TestKilledCallerEndsEverything(t *testing.T) {
	n := newFakeNode(t)
	s := n.spec(3)
	// Either of them would keep the sandbox running.
	c := startCLI(t, testRun{Spec: s, Args: []string{"sh", "-c", "setsid sleep 1000 & echo ready; exec sleep 1000"}})
	c.expect("ready")
	shimPID := n.pid(s.ID)
	prompt(t, func() {
		c.signal(unix.SIGKILL)
		n.wait("detached", func() bool { return n.attached[s.ID] == nil })
		waitGone(t, shimPID)
	})
}

// A background process ends with the key that ends `ovnd run`.
func TestInterruptEndsBackground(t *testing.T) {
	n := newFakeNode(t)
	c := startCLI(t, testRun{Spec: n.spec(3), Args: []string{"sh", "-c", "setsid sleep 1000 & exit 5"}})
	c.waitFor("sleep")
	for len(proctree.Below(c.cmd.Process.Pid)) > 3 { // the witness, the shim and the sleep
		time.Sleep(5 * time.Millisecond)
	}
	c.signal(unix.SIGINT)
	prompt(t, func() { c.exits(5) })
}

func (n *fakeNode) pid(id string) int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.pids[id]
}

func waitGone(t *testing.T, pid int) {
	t.Helper()
	eventually.Within(patience).True(t, fmt.Sprintf("process %d is gone", pid), func() bool {
		stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
		return err != nil || strings.Contains(string(stat), ") Z ") // its new parent may be slow
	})
}

// The command uses the caller's standard files: an end of file passes in both
// directions.
func TestPipes(t *testing.T) {
	n := newFakeNode(t)
	c := startCLI(t, testRun{Spec: n.spec(3), Args: []string{"sh", "-c", "cat; echo >&2 bye"}})
	big := strings.Repeat("0123456789abcde\n", 1<<16) // 1 MiB
	go func() {
		_, _ = io.WriteString(c.in, big)
		c.in.Close()
	}()
	got, err := io.ReadAll(c.lines)
	if err != nil || string(got) != big {
		t.Errorf("got %d bytes of %d, error %v", len(got), len(big), err)
	}
	c.exits(0)
	if c.stderr.String() != "bye\n" {
		t.Errorf("stderr: %q", c.stderr.String())
	}
}
