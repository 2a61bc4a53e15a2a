package proctree

import (
	"bufio"
	"os"
	"os/exec"
	"slices"
	"syscall"
	"testing"
)

// Below finds several generations, with and without the kernel's lists of children.
func TestBelow(t *testing.T) {
	cmd := exec.Command("sh", "-c", "sleep 100 & sleep 100 & echo started; wait")
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	shell := cmd.Process.Pid
	defer func() {
		_ = syscall.Kill(-shell, syscall.SIGKILL)
		_ = cmd.Wait()
	}()
	if _, err := bufio.NewReader(out).ReadString('\n'); err != nil {
		t.Fatal(err)
	}
	below, scanned := slices.Sorted(slices.Values(Below(shell))), slices.Sorted(slices.Values(scanParents()(shell)))
	if len(below) != 2 || !slices.Equal(below, scanned) {
		t.Fatalf("below the shell: %v, and by a scan %v, want the same two", below, scanned)
	}
	if all := Below(os.Getpid()); !slices.Contains(all, shell) || !slices.Contains(all, below[1]) || slices.Contains(all, os.Getpid()) {
		t.Errorf("below the test: %v, want %d and %v", all, shell, below)
	}
}
