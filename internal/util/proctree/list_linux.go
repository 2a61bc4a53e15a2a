package proctree

import "github.com/prometheus/procfs"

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
