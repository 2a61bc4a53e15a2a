//go:build unix

package connect

import (
	"bufio"
	"io"
	"os"
	"os/exec"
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

// checkKill kills a process in which runCommand runs a tree of processes. The pipe ends when the last of them has.
func checkKill(t *testing.T, runCommand func(*exec.Cmd)) {
	t.Helper()
	const inChild = "OVND_TEST_RUN"
	if os.Getenv(inChild) != "" {
		cmd := exec.Command("sh", "-c", `sh -c 'sleep 100 & echo started; wait'; true`)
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
	if err := run.Start(); err != nil {
		t.Fatal(err)
	}
	w.Close()
	_ = r.SetReadDeadline(time.Now().Add(time.Minute))
	line, err := bufio.NewReader(r).ReadString('\n')
	_ = run.Process.Kill()
	_ = run.Wait()
	if _, end := io.ReadAll(r); line != "started\n" || err != nil || end != nil {
		t.Errorf("the command says %q, %v, and after SIGKILL of run: %v", line, err, end)
	}
}
