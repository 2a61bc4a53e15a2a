//go:build unix

package connect

import (
	"bufio"
	"io"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"
)

func TestKillEndsTheProcessTree(t *testing.T) {
	checkKill(t, func(cmd *exec.Cmd) { _, _ = RunProcess(cmd, false) })
}

// The kill arrives before the guard has the command's PID.
func TestEarlyKillEndsTheProcessTree(t *testing.T) {
	checkKill(t, func(cmd *exec.Cmd) {
		if tree, err := newProcessTree(cmd); err == nil {
			defer tree.finish()
			_ = cmd.Run()
		}
	})
}

// A second SIGTERM would interrupt the child's clean-up. Its SIGHUP comes back once RunProcess forwards signals.
func TestGroupSignalArrivesOnce(t *testing.T) {
	const script = `trap : HUP; trap "sleep 0.2; exit" TERM
sh -c 'trap "trap - TERM; sleep 1 && echo cleaned; exit" TERM; trap "echo started" HUP; kill -HUP $0; while :; do sleep 0.02; done' $PPID &
while :; do wait; done`
	checkEnd(t, script, "cleaned\n", func(cmd *exec.Cmd) { _, _ = RunProcess(cmd, false) }, func(pid int) error { return syscall.Kill(-pid, syscall.SIGTERM) })
}

func checkKill(t *testing.T, runCommand func(*exec.Cmd)) {
	t.Helper()
	checkEnd(t, `sh -c 'sleep 100 & echo started; wait'; true`, "", runCommand, func(pid int) error { return syscall.Kill(pid, syscall.SIGKILL) })
}

// checkEnd ends a process in which runCommand runs a script, and checks the script's last words. The pipe ends with the
// last of its processes.
func checkEnd(t *testing.T, script, want string, runCommand func(*exec.Cmd), end func(pid int) error) {
	t.Helper()
	const inChild = "OVND_TEST_RUN"
	if os.Getenv(inChild) != "" {
		cmd := exec.Command("sh", "-c", script)
		cmd.Stdout = os.Stdout
		runCommand(cmd)
		return
	}
	t.Parallel()
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	run := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
	run.Env, run.Stdout = append(os.Environ(), inChild+"=1"), w
	run.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := run.Start(); err != nil {
		t.Fatal(err)
	}
	w.Close()
	_ = r.SetReadDeadline(time.Now().Add(time.Minute))
	line, err := bufio.NewReader(r).ReadString('\n')
	_ = end(run.Process.Pid)
	_ = run.Wait()
	if rest, restErr := io.ReadAll(r); line != "started\n" || err != nil || restErr != nil || !strings.HasPrefix(string(rest), want) {
		t.Errorf("the command says %q, %v, and after the signal %q, %v", line, err, rest, restErr)
	}
}
