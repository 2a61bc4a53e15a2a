//go:build linux

package localswarm

import (
	"fmt"
	"io"
	"os"
	"syscall"
	"time"

	"github.com/ovnd/ovnd/internal/proc/proctree"
)

const (
	// markEnv has the swarm's directory in the environment of its processes.
	markEnv = "OVND_SWARM_DIR"
	// guardName is the name of a guard process.
	guardName = "ovnd-swarm-guard"
	// killTimeout is how long killed processes may take to end, and killInterval the time between two checks.
	killTimeout  = 30 * time.Second
	killInterval = 5 * time.Millisecond
)

// Processes returns the swarm's processes: the marked ones and their descendants.
func (s *Swarm) Processes() []proctree.Process { return Running(nil, s.Dir) }

// Running returns the known processes that still run, the processes that are marked with a swarm's
// directory, and the descendants of both kinds. Sandboxes hide their environment, so they are found only as
// descendants.
func Running(known []proctree.Process, dir string) []proctree.Process {
	all, _ := proctree.List() // without /proc no node runs
	mark := markEnv + "=" + dir
	return proctree.Trees(all, func(p proctree.Process) bool {
		return p.IsIn(known) || p.PID != os.Getpid() && proctree.HasVariable(p.PID, mark)
	})
}

// killMarked kills the processes of the swarm in dir, and waits for their end.
func killMarked(dir string) error {
	// Stopped processes start no others, which would lose their parents before they are found.
	found := Running(nil, dir)
	signalAll(found, syscall.SIGSTOP)
	for deadline := time.Now().Add(killTimeout); len(found) > 0; time.Sleep(killInterval) {
		found = Running(found, dir)
		if len(found) > 0 && time.Now().After(deadline) {
			return fmt.Errorf("process %d still runs %v after SIGKILL", found[0].PID, killTimeout)
		}
		signalAll(found, syscall.SIGKILL)
	}
	return nil
}

func signalAll(processes []proctree.Process, s syscall.Signal) {
	for _, p := range processes {
		_ = syscall.Kill(p.PID, s) // it may have ended
	}
}

// startGuard starts this program again, to remove the swarm in dirs if its owner is killed.
func startGuard(self string, dirs []*ownedDir) (*proctree.Guard, error) {
	args := append(make([]string, 0, 1+len(dirs)), guardName)
	for _, dir := range dirs {
		args = append(args, dir.path)
	}
	return proctree.StartGuard(self, args, WithoutVariables(os.Environ(), markEnv))
}

// IsGuard reports whether this process was started as a guard.
func IsGuard() bool { return os.Args[0] == guardName }

// RunGuard waits until the swarm's owner has ended, cleans up, and returns the exit status.
func RunGuard() int {
	_, _ = io.Copy(io.Discard, os.Stdin)
	for _, dir := range os.Args[1:] {
		removeIfAbandoned(dir, 0)
	}
	return 0
}
