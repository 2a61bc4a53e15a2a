package workload

import (
	"bufio"
	"os/exec"
	"slices"
	"syscall"
	"testing"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/proc/proctree"
)

// TestAddProcess describes a command by its process. If the command has ended and left a
// daemon, the container's PID must be that of its init process.
func TestAddProcess(t *testing.T) {
	// A new child process is a copy of the shell until it executes its program. The kernel then sets
	// its name first, and its arguments later.
	cmd := exec.Command("sh", "-c", `sleep 100 & while read name </proc/$!/comm; [ "$name" != sleep ]; do :; done
		until grep -q 100 /proc/$!/cmdline; do :; done; echo started; wait`)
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
	below := proctree.Below(cmd.Process.Pid)
	if len(below) != 1 {
		t.Fatalf("below the shell: %v", below)
	}
	c := model.Container{State: model.ContainerState{PID: below[0]}}
	addProcess(&c, cmd.Process.Pid)
	if c.State.PID != below[0] || !slices.Equal(c.Args, []string{"sleep", "100"}) || c.Image != "sleep" {
		t.Errorf("asked: %+v", c)
	}
	addProcess(&c, 1)
	if c.State.PID != 1 {
		t.Errorf("the container's process is %d, want its init", c.State.PID)
	}
}
