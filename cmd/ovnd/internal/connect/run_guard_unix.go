//go:build unix

package connect

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"syscall"

	"github.com/ovnd/ovnd/internal/util/proctree"
)

// guardName is the only argument of a guard.
const guardName = "ovnd-guard"

// A guard is this program in another process, which ends a command's processes if this one is killed.
// PR_SET_PDEATHSIG would reach only the command itself, and only on Linux.
type guard struct {
	cmd   *exec.Cmd
	input io.WriteCloser // it ends with this process
}

func init() {
	if len(os.Args) == 1 && os.Args[0] == guardName {
		runGuard(os.Stdin)
		os.Exit(0)
	}
}

// runGuard reads lists of processes until its input ends, and then ends them with their descendants.
func runGuard(input io.Reader) {
	var tree processTree
	for lists := json.NewDecoder(input); ; {
		var more []proctree.Process
		if lists.Decode(&more) != nil {
			break
		}
		identify(more)
		tree.doomed = append(tree.doomed, more...)
	}
	tree.endDoomed()
}

// identify adds the start time to processes that have only a PID, which another process may get later.
func identify(processes []proctree.Process) {
	all, _ := proctree.List() // without it nothing can be done
	for i, p := range processes {
		at := slices.IndexFunc(all, func(other proctree.Process) bool { return other.PID == p.PID })
		if p.Started == 0 && at >= 0 {
			processes[i] = all[at]
		}
	}
}

func startGuard() (g *guard, err error) {
	program := "/proc/self/exe"
	if runtime.GOOS != "linux" {
		if program, err = os.Executable(); err != nil {
			return nil, fmt.Errorf("start %s: %w", guardName, err)
		}
	}
	g = &guard{cmd: &exec.Cmd{Path: program, Args: []string{guardName}, Dir: "/"}}
	g.cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // beyond the signals for the job
	if g.input, err = g.cmd.StdinPipe(); err == nil {
		err = g.cmd.Start()
	}
	if err != nil {
		return nil, fmt.Errorf("start %s: %w", guardName, err)
	}
	return g, nil
}

// watch adds processes to those that the guard would end.
func (g *guard) watch(processes []proctree.Process) {
	_ = json.NewEncoder(g.input).Encode(processes) // the command runs on if somebody has killed the guard
}

// dismiss ends the guard, and no other process.
func (g *guard) dismiss() {
	_ = g.cmd.Process.Kill()
	_ = g.cmd.Wait() // it reports the kill
}
