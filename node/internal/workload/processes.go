package workload

import (
	"cmp"
	"os"
	"slices"
	"syscall"
	"time"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/proc/budget"
	"github.com/ovnd/ovnd/internal/proc/proctree"
	"github.com/ovnd/ovnd/internal/sandbox"
	"github.com/ovnd/ovnd/internal/wakeup"
	"github.com/ovnd/ovnd/node/internal/subsystem"
)

// A taskProcess is a task's init and the command that it runs. Task.mu guards it.
type taskProcess struct {
	command    *sandbox.Task // nil after the launch
	hasCgroup  bool
	deadline   *time.Timer // for the init to connect; nil if none is expected
	init       process
	session    *sandbox.Session     // nil until the init has connected
	started    time.Time            // of the command; zero before
	checker    *subsystem.Subsystem // runs the health check; nil: not started
	sentSignal syscall.Signal       // the stop signal that a service's task has got; 0: none
	expelled   string               // why the node has ended the task; empty: it has not
	exit       sandbox.ExitStatus   // once the task has ended
}

// reconnects reports whether the init ran before a restart of the node, and has not connected again.
func (p *taskProcess) reconnects() bool { return p.session == nil && p.init != process{} }

// exited reports whether the init has said that all processes have ended.
func (p *taskProcess) exited() bool { return p.session != nil && wakeup.Closed(p.session.Exited()) }

func (p *taskProcess) stopDeadline() {
	if p.deadline != nil {
		p.deadline.Stop()
		p.deadline = nil
	}
}

// end records the exit status. It reports false if the init has sent none, so that processes may still run.
func (p *taskProcess) end() (exited bool) {
	p.command = nil
	p.exit = sandbox.ExitStatus{Error: cmp.Or(p.expelled, "its init has gone"), FinishedAt: time.Now(), Code: sandbox.ExitFailure}
	if exited = p.exited(); exited {
		p.exit = p.session.ExitStatus()
	}
	return exited
}

// A process identifies a process even after its end: the kernel reuses PIDs, but not
// with the same start time.
type process struct {
	PID   int
	Start uint64 // in clock ticks since boot
}

func processOf(pid int) process {
	stat, _ := proctree.StatOf(pid) // it may have ended
	return process{pid, stat.Started}
}

// ended reports whether the process has certainly ended.
func (p process) ended() bool {
	stat, err := proctree.StatOf(p.PID)
	return p.Start != 0 && stat.Started != p.Start && !budget.IsShortage(err)
}

// hasChildren reports whether the process runs and has children. An init adopts all orphans of its sandbox. It reports
// true if the node lacks the descriptors to find out.
func (p process) hasChildren() bool {
	stat, err := proctree.StatOf(p.PID)
	return p.Start != 0 && (budget.IsShortage(err) || stat.Started == p.Start && len(proctree.Below(p.PID)) > 0)
}

// killIfInit kills the process if it still runs and is the init of a sandbox: a record may be
// older than the last boot. It reports whether it did.
func (p process) killIfInit() bool {
	handle, err := os.FindProcess(p.PID) // a pidfd, so that the signal goes to the process that is checked
	if err != nil {
		return false
	}
	defer func() { _ = handle.Release() }()
	if p.Start == 0 || processOf(p.PID) != p || !sandbox.IsInit(p.PID) {
		return false
	}
	for _, pid := range proctree.Below(p.PID) { // without a PID namespace they would outlive it
		_ = syscall.Kill(pid, syscall.SIGKILL) // it may have ended
	}
	return handle.Kill() == nil
}

// liveInit returns the PID of the task's init, connected or not, or 0 if it has none.
func (t *Task) liveInit() int {
	t.mu.Lock()
	init := t.proc.init
	t.mu.Unlock()
	if init.ended() {
		return 0
	}
	return init.PID
}

// processesBelow returns a task's processes without its init, whose PID may be 0.
func processesBelow(init int) []int {
	if init == 0 {
		return nil
	}
	return proctree.Below(init)
}

// BindsOf returns the bind mounts of the task whose init is among some processes, or nil.
func (r *Runner) BindsOf(lineage []proctree.Process) []model.TaskMount {
	isOther := func(m model.TaskMount) bool { return m.Type != model.MountBind }
	for _, t := range r.all() {
		if binds := slices.DeleteFunc(slices.Clone(t.mounts.list), isOther); len(binds) > 0 && t.hasInitAmong(lineage) {
			return binds
		}
	}
	return nil
}

func (t *Task) hasInitAmong(list []proctree.Process) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.ContainsFunc(list, func(p proctree.Process) bool { return t.proc.init == process{p.PID, p.Started} })
}
