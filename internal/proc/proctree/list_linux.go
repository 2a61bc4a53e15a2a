package proctree

import (
	"slices"

	"github.com/prometheus/procfs"
)

// List returns the processes that this one can see.
func List() (all []Process, err error) {
	procs, err := procfs.AllProcs()
	for _, p := range procs {
		if stat, err := p.Stat(); err == nil {
			if stat.State != "Z" || stat.NumThreads > 1 {
				all = append(all, Process{PID: p.PID, Parent: stat.PPID, Started: stat.Starttime})
			}
		}
	}
	return all, err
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
