package workload

import (
	"bufio"
	"os"
	"os/exec"
	"slices"
	"syscall"
	"testing"

	"github.com/ovnd/ovnd/api"
)

// TestDescendants lists processes of several generations. If a command has ended and
// left a daemon, the container's PID must be that of its init process.
func TestDescendants(t *testing.T) {
	// A new child process is a copy of the shell until it executes its program.
	cmd := exec.Command("sh", "-c", `sleep 100 & while read name </proc/$!/comm; [ "$name" != sleep ]; do :; done; echo started; wait`)
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() {
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL)
		_ = cmd.Wait()
	}()
	if _, err := bufio.NewReader(out).ReadString('\n'); err != nil {
		t.Fatal(err)
	}
	pidsBelow := func(root int) (pids []int, err error) {
		list, err := descendants(root)
		for _, p := range list {
			pids = append(pids, p.PID)
		}
		return pids, err
	}
	below, err := pidsBelow(cmd.Process.Pid)
	if err != nil || len(below) != 1 {
		t.Fatalf("below the shell: %v, %v", below, err)
	}
	all, err := pidsBelow(os.Getpid())
	if err != nil || !slices.Contains(all, cmd.Process.Pid) || !slices.Contains(all, below[0]) || slices.Contains(all, os.Getpid()) {
		t.Errorf("below the test: %v, %v", all, err)
	}
	c := api.Container{State: api.ContainerState{PID: below[0]}}
	addProcess(&c, cmd.Process.Pid)
	if c.State.PID != below[0] || !slices.Equal(c.Args, []string{"sleep", "100"}) || c.Image != "sleep" {
		t.Errorf("asked: %+v", c)
	}
	addProcess(&c, 1)
	if c.State.PID != 1 {
		t.Errorf("the container's process is %d, want its init", c.State.PID)
	}
}
