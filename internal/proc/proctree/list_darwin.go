package proctree

import (
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// zombie is SZOMB of sys/proc.h.
const zombie = 5

// List returns the processes that this one can see.
func List() (all []Process, err error) {
	procs, err := unix.SysctlKinfoProcSlice("kern.proc.all")
	for i := range procs {
		if p := &procs[i]; p.Proc.P_stat != zombie {
			all = append(all, Process{PID: int(p.Proc.P_pid), Parent: int(p.Eproc.Ppid), Started: uint64(p.Proc.P_starttime.Nano())})
		}
	}
	return all, err
}

// HasVariable reports whether a process has started with NAME=VALUE in its environment or among its arguments, as far
// as this one can see.
func HasVariable(pid int, variable string) bool {
	words, err := unix.SysctlRaw("kern.procargs2", pid)
	return err == nil && slices.Contains(strings.Split(string(words), "\x00"), variable)
}
