package workload

import (
	"os"
	"slices"
	"syscall"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/proc/budget"
	"github.com/ovnd/ovnd/internal/proc/proctree"
	"github.com/ovnd/ovnd/internal/sandbox"
)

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
	init := t.init
	t.mu.Unlock()
	if init.ended() {
		return 0
	}
	return init.PID
}

// processes returns the task's processes without its init.
func (t *Task) processes() []int {
	if init := t.liveInit(); init != 0 {
		return proctree.Below(init)
	}
	return nil
}

// BindsOf returns the bind mounts of the task whose init is among some processes, or nil.
func (r *Runner) BindsOf(lineage []proctree.Process) []model.TaskMount {
	isOther := func(m model.TaskMount) bool { return m.Type != model.MountBind }
	for _, t := range r.all() {
		if t.spec == nil {
			continue
		}
		if binds := slices.DeleteFunc(slices.Clone(t.spec.Mounts), isOther); len(binds) > 0 && t.hasInitAmong(lineage) {
			return binds
		}
	}
	return nil
}

func (t *Task) hasInitAmong(list []proctree.Process) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.ContainsFunc(list, func(p proctree.Process) bool { return t.init == process{p.PID, p.Started} })
}
