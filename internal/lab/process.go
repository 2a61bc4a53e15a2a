package lab

import (
	"fmt"
	"os/exec"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// A Process is a command that runs on a host.
type Process struct {
	cmd  *exec.Cmd
	done chan struct{}
	err  error // result of cmd.Wait, valid once done is closed
}

// Start runs cmd in the host's namespace. Cleanup kills it, or the kernel if this
// program dies first. Use the Process to wait for the command, not cmd.
func (h *Host) Start(cmd *exec.Cmd) *Process {
	h.tb.Helper()
	p, err := h.Launch(cmd)
	if err != nil {
		h.tb.Fatalf("%v", err)
	}
	return p
}

// Launch is like Start, but returns errors, so that goroutines other than the
// test's can call it. The process is killed with the lab at the latest.
func (h *Host) Launch(cmd *exec.Cmd) (*Process, error) {
	if cmd.SysProcAttr == nil {
		cmd.SysProcAttr = &syscall.SysProcAttr{}
	}
	cmd.SysProcAttr.Pdeathsig = syscall.SIGKILL
	// The process gets its own group. Signals from the terminal then reach only
	// this program, which ends its processes in order.
	cmd.SysProcAttr.Setpgid = true
	var p *Process
	started := make(chan error, 1)
	start := func() {
		var err error
		p, err = Launch(cmd)
		started <- err
	}
	select {
	case h.spawn <- start:
	case <-h.ended:
		return nil, fmt.Errorf("lab: %s: start %s: the lab is closed", h.name, cmd.Path)
	}
	if err := <-started; err != nil {
		return nil, fmt.Errorf("lab: %s: start %s: %w", h.name, cmd.Path, err)
	}
	h.tb.Cleanup(p.Kill)
	return p, nil
}

// Launch starts cmd on no host of a lab. The caller ends the process.
func Launch(cmd *exec.Cmd) (*Process, error) {
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	p := &Process{cmd: cmd, done: make(chan struct{})}
	go func() {
		p.err = cmd.Wait()
		close(p.done)
	}()
	return p, nil
}

// Pid returns the process ID.
func (p *Process) Pid() int { return p.cmd.Process.Pid }

// Done returns a channel that is closed when the process has exited.
func (p *Process) Done() <-chan struct{} { return p.done }

// Wait waits until the process has exited and returns the error of exec.Cmd.Wait.
func (p *Process) Wait() error {
	<-p.done
	return p.err
}

// CPU returns the CPU time that all threads of the process have used so far,
// with the precision of the scheduler. After the process has exited it returns an
// error.
func (p *Process) CPU() (time.Duration, error) {
	used, err := CPUOf(p.Pid())
	if err != nil {
		return 0, fmt.Errorf("lab: CPU time of %s: %w", p.cmd.Path, err)
	}
	return used, nil
}

// CPUOf is [Process.CPU] for any process.
func CPUOf(pid int) (time.Duration, error) {
	// The ID of another process's clock, as in clock_getcpuclockid(3).
	const schedClock = 2
	var ts unix.Timespec
	err := unix.ClockGettime(int32(^pid)<<3|schedClock, &ts)
	return time.Duration(ts.Nano()), err
}

// Signal sends sig to the process.
func (p *Process) Signal(sig syscall.Signal) error { return p.cmd.Process.Signal(sig) }

// Kill kills the process with SIGKILL and waits until it has exited. It can be
// called repeatedly.
func (p *Process) Kill() {
	_ = p.cmd.Process.Kill() // fails only if it has exited
	<-p.done
}

// Usage waits until the process has exited. It returns the resources used by the
// process and the children that it has waited for.
func (p *Process) Usage() *syscall.Rusage {
	<-p.done
	if p.cmd.ProcessState == nil {
		return &syscall.Rusage{}
	}
	return p.cmd.ProcessState.SysUsage().(*syscall.Rusage)
}
