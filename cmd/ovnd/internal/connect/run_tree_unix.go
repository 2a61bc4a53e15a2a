//go:build unix

package connect

import (
	"os"
	"os/exec"
	"slices"
	"syscall"
	"time"

	"github.com/ovnd/ovnd/internal/proc/proctree"
)

const (
	// endGrace is the time between SIGTERM and SIGKILL for the processes that a command leaves behind.
	endGrace = 10 * time.Second
	// endInterval is how often endDoomed looks whether they have ended.
	endInterval = 20 * time.Millisecond
)

// A processTree is a command with its descendants. They stay in the caller's process group, so that job
// control works as without ovnd.
type processTree struct {
	doomed  []proctree.Process // they end with the command
	guard   *guard
	witness proctree.Witness
	// groupHasSignal is set if the last signal went to the whole process group, so that its members need no second one.
	groupHasSignal bool
}

// newProcessTree prepares a command that is about to start.
func newProcessTree(cmd *exec.Cmd) (*processTree, error) {
	g, err := startGuard()
	if err != nil {
		return nil, err
	}
	cmd.Env = append(cmd.Environ(), g.mark)
	t := &processTree{guard: g}
	t.witness.Start()
	return t, nil
}

// started tells the guard the command's PID.
func (t *processTree) started(command *os.Process) {
	t.guard.watch([]proctree.Process{{PID: command.Pid}}) // at once: a list of all processes takes time
	t.witness.Forget()                                    // the command may have missed a signal until now
}

// signal passes a signal on as a sandbox does: SIGTERM to the command, which may want to stop its children
// in order, and the signals of a terminal to all.
func (t *processTree) signal(command *os.Process, s os.Signal) {
	all, _ := proctree.List() // without it the command still gets the signal
	below := proctree.Descendants(all, command.Pid)
	if s != os.Interrupt {
		t.doomed = withDescendants(all, slices.Concat(t.doomed, below))
		t.guard.watch(t.doomed)
	}
	t.groupHasSignal = t.witness.Saw(s.(syscall.Signal))
	if !t.hasSignal(command.Pid) {
		_ = command.Signal(s) // it may have ended
	}
	if s != syscall.SIGTERM {
		t.signalAll(below, s.(syscall.Signal))
	}
}

// finish ends the processes that the command has left behind after it was told to end.
func (t *processTree) finish() {
	t.witness.Stop()
	t.endDoomed()
	t.guard.Dismiss()
}

func (t *processTree) endDoomed() {
	deadline := time.Now().Add(endGrace)
	for first := true; len(t.doomed) > 0; first = false {
		all, _ := proctree.List() // without it nothing more can be done
		t.doomed = withDescendants(all, t.doomed)
		switch {
		case first:
			t.signalAll(t.doomed, syscall.SIGTERM)
		case time.Now().After(deadline):
			t.signalAll(t.doomed, syscall.SIGKILL)
			return
		}
		time.Sleep(endInterval)
	}
}

// withDescendants returns the processes in some that still run, and their descendants.
func withDescendants(all, some []proctree.Process) []proctree.Process {
	return proctree.Trees(all, func(p proctree.Process) bool { return p.IsIn(some) })
}

func (t *processTree) hasSignal(pid int) bool {
	group, _ := syscall.Getpgid(pid) // it may have ended
	return t.groupHasSignal && group == syscall.Getpgrp()
}

func (t *processTree) signalAll(processes []proctree.Process, s syscall.Signal) {
	for _, p := range processes {
		if s == syscall.SIGKILL || !t.hasSignal(p.PID) {
			_ = syscall.Kill(p.PID, s) // it may have ended
		}
	}
}
