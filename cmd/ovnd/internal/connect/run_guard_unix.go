//go:build unix

package connect

import (
	"crypto/rand"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"runtime"
	"slices"
	"time"

	"github.com/ovnd/ovnd/internal/proc/proctree"
)

const (
	// guardName is the first argument of a guard. The second is the value of its mark.
	guardName = "ovnd-guard"
	// markVariable is in the environment of a guarded command, with a random value.
	markVariable = "OVND_GUARD"
	// markTimeout is how long a guard looks for its mark. A process shows no environment during exec.
	markTimeout = 2 * time.Second
)

// A guard is this program in another process, which ends a command's processes if this one is killed.
//
// The command runs before this process can tell the guard its PID. If this process is killed in between, the guard
// finds the command by a mark in its environment. Later the mark does not count, because daemons inherit it.
type guard struct {
	*proctree.Guard
	mark string // NAME=VALUE
}

func init() {
	if len(os.Args) == 2 && os.Args[0] == guardName {
		runGuard(os.Stdin, markVariable+"="+os.Args[1])
		os.Exit(0)
	}
}

// runGuard reads lists of processes until its input ends, and then ends them with their descendants.
func runGuard(input io.Reader, mark string) {
	var tree processTree
	for lists := json.NewDecoder(input); ; {
		var more []proctree.Process
		if lists.Decode(&more) != nil {
			break
		}
		identify(more)
		tree.doomed = append(tree.doomed, more...)
	}
	if len(tree.doomed) == 0 {
		tree.doomed = findMarked(mark)
	}
	tree.endDoomed()
}

// findMarked returns the processes that have a mark in their environment.
func findMarked(mark string) (marked []proctree.Process) {
	for end := time.Now().Add(markTimeout); len(marked) == 0 && time.Now().Before(end); time.Sleep(endInterval) {
		all, _ := proctree.List() // without it nothing can be done
		marked = slices.DeleteFunc(all, func(p proctree.Process) bool { return !proctree.HasVariable(p.PID, mark) })
	}
	return marked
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
	value := rand.Text()
	g = &guard{mark: markVariable + "=" + value}
	g.Guard, err = proctree.StartGuard(program, []string{guardName, value}, nil)
	return g, err
}

// watch adds processes to those that the guard would end.
func (g *guard) watch(processes []proctree.Process) {
	_ = json.NewEncoder(g.Input).Encode(processes) // the command runs on if somebody has killed the guard
}
