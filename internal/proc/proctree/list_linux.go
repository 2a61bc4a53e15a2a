package proctree

import (
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/prometheus/procfs"
)

// A Stat is a process or thread as /proc shows it at one moment.
type Stat struct {
	Process
	State   string // R, S, T, Z, … of proc_pid_stat(5)
	Session int    // 0 for a session from outside of the PID namespace
	threads int
}

// HasEnded reports whether the thread has ended but has not been reaped yet. For a process, it looks at the main thread.
func (s Stat) HasEnded() bool { return strings.Contains("ZXx", s.State) }

// IsBusy reports whether the thread runs, is ready to run or waits for a disk.
func (s Stat) IsBusy() bool { return strings.Contains("RD", s.State) }

// StatOf reads a process or thread. It fails once the process has been reaped.
func StatOf(pid int) (Stat, error) {
	p, err := procfs.NewProc(pid)
	if err != nil {
		return Stat{}, err
	}
	return statOf(p)
}

func statOf(p procfs.Proc) (Stat, error) {
	s, err := p.Stat()
	return Stat{Process{PID: p.PID, Parent: s.PPID, Started: s.Starttime}, s.State, s.Session, s.NumThreads}, err
}

// Live reads the processes in pids, and leaves out the ones that have ended.
func Live(pids []int) (found []Stat) {
	for _, pid := range pids {
		if s, err := StatOf(pid); err == nil && !s.HasEnded() {
			found = append(found, s)
		}
	}
	return found
}

func allStats() (all []Stat, err error) {
	procs, err := procfs.AllProcs()
	for _, p := range procs {
		if s, err := statOf(p); err == nil { // otherwise it has ended
			all = append(all, s)
		}
	}
	return all, err
}

// List returns the processes that this one can see.
func List() (all []Process, err error) {
	stats, err := allStats()
	for _, s := range stats {
		if s.State != "Z" || s.threads > 1 { // a process lives on if only its main thread has ended
			all = append(all, s.Process)
		}
	}
	return all, err
}

// OfPIDFD returns the ID under which /proc shows the process of a pidfd, which may differ from the ID in the process's
// own PID namespace. It returns 0 if the process has ended or pidfd is not a pidfd.
func OfPIDFD(pidfd int) (pid int) {
	info, _ := os.ReadFile(fmt.Sprint("/proc/self/fdinfo/", pidfd)) // then it has no such line
	_, rest, _ := strings.Cut(string(info), "\nPid:")
	_, _ = fmt.Sscan(rest, &pid)
	return max(pid, 0) // -1: reaped
}

// Args returns the command line of a process, or nil if it has ended.
func Args(pid int) (args []string) {
	if p, err := procfs.NewProc(pid); err == nil {
		args, _ = p.CmdLine() // it may have just ended
	}
	return args
}

// HasVariable reports whether a process has started with NAME=VALUE in its environment, as far as this one can see.
func HasVariable(pid int, variable string) bool {
	p, err := procfs.NewProc(pid)
	if err != nil {
		return false
	}
	environment, err := p.Environ()
	return err == nil && slices.Contains(environment, variable)
}

// Lineage returns a process and its ancestors, as far as they still run. A parent is never younger than its child, which
// tells it from a later process with the same ID.
func Lineage(pid int) (found []Process) {
	for pid != 0 {
		s, err := StatOf(pid)
		if err != nil || len(found) > 0 && s.Started > found[len(found)-1].Started {
			break
		}
		found, pid = append(found, s.Process), s.Parent
	}
	return found
}
