package shim

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"

	"github.com/prometheus/procfs"
)

// Descendants returns the processes below pid, parents before their children. See
// sandbox.Descendants.
func Descendants(pid int) []int {
	childrenOf := childFinder()
	found := childrenOf(pid)
	for i := 0; i < len(found); i++ {
		found = append(found, childrenOf(found[i])...)
	}
	return found
}

// children returns the processes whose parent is pid.
func children(pid int) []int { return childFinder()(pid) }

// kernelListsChildren reports whether the kernel was built with CONFIG_PROC_CHILDREN.
var kernelListsChildren = sync.OnceValue(func() bool {
	_, err := os.Stat("/proc/thread-self/children")
	return err == nil
})

// childFinder returns a function that lists the children of a process.
func childFinder() func(pid int) []int {
	if kernelListsChildren() {
		return listedChildren
	}
	return scanParents()
}

// listedChildren reads the kernel's list of children for each thread of a process.
func listedChildren(pid int) (found []int) {
	tasks, err := os.ReadDir(fmt.Sprintf("/proc/%d/task", pid))
	if err != nil {
		return nil // it has ended
	}
	for _, t := range tasks {
		b, err := os.ReadFile(fmt.Sprintf("/proc/%d/task/%s/children", pid, t.Name()))
		if err != nil {
			continue
		}
		for f := range strings.FieldsSeq(string(b)) {
			if child, err := strconv.Atoi(f); err == nil {
				found = append(found, child)
			}
		}
	}
	return found
}

// scanParents reads the parents of all processes of the machine, and returns a function that
// looks up children in the result.
func scanParents() func(pid int) []int {
	all, _ := procfs.AllProcs() // none without /proc
	byParent := make(map[int][]int)
	for _, proc := range all {
		if stat, err := proc.Stat(); err == nil { // otherwise it has ended
			byParent[stat.PPID] = append(byParent[stat.PPID], stat.PID)
		}
	}
	return func(pid int) []int { return byParent[pid] }
}

// A process is a process as /proc shows it at one moment.
type process struct {
	pid   int
	state string // R, S, … of proc_pid_stat(5)
	// session is 0 for a session from outside of the PID namespace.
	session int
	began   uint64 // in clock ticks since the boot
}

// ended reports whether the process has ended but has not been reaped yet.
func (p process) ended() bool { return strings.Contains("ZXx", p.state) }

// busy reports whether the process runs, is ready to run or waits for a disk.
func (p process) busy() bool { return strings.Contains("RD", p.state) }

// readProcesses returns the processes in pids that have not ended.
func readProcesses(pids []int) (found []process) {
	for _, pid := range pids {
		proc, err := procfs.NewProc(pid)
		if err != nil {
			continue
		}
		stat, err := proc.Stat()
		if err != nil {
			continue
		}
		if p := (process{pid: pid, state: stat.State, session: stat.Session, began: stat.Starttime}); !p.ended() {
			found = append(found, p)
		}
	}
	return found
}
