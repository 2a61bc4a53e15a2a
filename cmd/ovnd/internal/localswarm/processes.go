//go:build linux

package localswarm

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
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

// Running returns those of some known processes that still run, the processes that are marked with a swarm's
// directory, and the descendants of all these. Sandboxes hide their environment, so they are found only as
// descendants.
func Running(known []proctree.Process, dir string) (found []proctree.Process) {
	all, _ := proctree.List() // without /proc no node runs
	mark := markEnv + "=" + dir
	for _, p := range all {
		isKnown := slices.ContainsFunc(known, func(k proctree.Process) bool { return k.PID == p.PID && k.Started == p.Started })
		if isKnown || p.PID != os.Getpid() && proctree.HasVariable(p.PID, mark) {
			found = append(append(found, p), proctree.Descendants(all, p.PID)...)
		}
	}
	slices.SortFunc(found, func(a, b proctree.Process) int { return a.PID - b.PID })
	return slices.Compact(found)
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

// A guard is this program in another process, which cleans up if the swarm's owner is killed.
type guard struct {
	cmd   *exec.Cmd
	input io.Closer // ends with the owner
}

func startGuard(self string, dirs []*ownedDir) (g *guard, err error) {
	g = &guard{cmd: &exec.Cmd{Path: self, Args: []string{guardName}, Dir: "/", Env: WithoutVariables(os.Environ(), markEnv)}}
	for _, dir := range dirs {
		g.cmd.Args = append(g.cmd.Args, dir.path)
	}
	g.cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // beyond the signals for the job
	if g.input, err = g.cmd.StdinPipe(); err == nil {
		err = g.cmd.Start()
	}
	if err != nil {
		return nil, fmt.Errorf("start %s: %w", guardName, err)
	}
	return g, nil
}

// dismiss ends the guard, and no other process.
func (g *guard) dismiss() {
	_ = g.cmd.Process.Kill()
	_ = g.cmd.Wait() // it reports the kill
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
