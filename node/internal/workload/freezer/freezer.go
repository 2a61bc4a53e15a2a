// Package freezer pauses the descendants of a process so that they do not notice, without a cgroup.
//
// A helper process, which is this program again, holds each thread in a stop of ptrace(2). Unlike
// SIGSTOP that sends no signal, tells no parent, and leaves a stopped job stopped. The kernel lets the
// threads continue when the helper ends, however that happens.
//
// As with Docker's pause, a write may return early, and on other CPUs than amd64 a system call may fail with EINTR. A
// program gets SIGSTOP instead if it runs under a debugger, or if ptrace is forbidden.
package freezer

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/ovnd/ovnd/internal/proc/proctree"
)

const (
	// helperName is the helper's first argument. The PID of the root and a Term follow.
	helperName = "ovnd-pause"
	// freezeTimeout limits the wait for threads that are in the kernel, such as in a long fsync.
	freezeTimeout = time.Minute
	// thawTimeout limits the wait for the end of a helper.
	thawTimeout = 5 * time.Second
	// pollInterval is the time between two looks at threads that are stopping or ending.
	pollInterval = time.Millisecond
)

// A Term says when a pause ends without a call of Thaw.
type Term string

// The terms of a pause.
const (
	WithCaller Term = "with-caller" // when the calling process ends, or executes a program
	Lasting    Term = "lasting"     // never; another process can take it over with Find
)

// A Pause holds processes until Thaw is called.
type Pause struct {
	// Signalled counts the processes that cannot be traced, such as those under a debugger. They got SIGSTOP.
	Signalled int

	helper *os.Process
	leash  *os.File // the helper's input; nil after Find
}

// A report is the helper's only output.
type report struct {
	Signalled int
	Error     string
}

// Freeze pauses the descendants of a process, but not the process itself. It returns when none of them runs.
func Freeze(root int, term Term) (*Pause, error) {
	input, leash, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	defer input.Close()
	answer, output, err := os.Pipe()
	if err != nil {
		return nil, errors.Join(err, leash.Close())
	}
	defer answer.Close()
	cmd := exec.Command("/proc/self/exe")
	cmd.Args = []string{helperName, strconv.Itoa(root), string(term)}
	cmd.Env, cmd.Dir = []string{"GOMAXPROCS=1"}, "/"
	cmd.Stdin, cmd.Stdout = input, output
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // a terminal's signals are for the caller
	if err := errors.Join(cmd.Start(), output.Close()); err != nil {
		return nil, errors.Join(err, leash.Close())
	}
	p := &Pause{helper: cmd.Process, leash: leash}
	if p.Signalled, err = readReport(answer); err != nil {
		p.Thaw()
		return nil, err
	}
	return p, nil
}

func readReport(from *os.File) (signalled int, err error) {
	_ = from.SetReadDeadline(time.Now().Add(freezeTimeout)) // pipes have deadlines
	var r report
	switch err := json.NewDecoder(from).Decode(&r); {
	case errors.Is(err, os.ErrDeadlineExceeded):
		return 0, fmt.Errorf("its processes have not stopped within %v", freezeTimeout)
	case err != nil:
		return 0, fmt.Errorf("%s has ended early: %w", helperName, err)
	case r.Error != "":
		return 0, errors.New(r.Error)
	}
	return r.Signalled, nil
}

// Find returns the lasting pause of a process's descendants, or nil.
func Find(root int) *Pause {
	all, _ := proctree.List() // without /proc nothing was paused
	for _, p := range proctree.Descendants(all, root) {
		tracer := tracerOf(p.PID)
		if tracer == 0 {
			continue
		}
		helper, _ := os.FindProcess(tracer) // a pidfd, so that signals go to the process that is checked
		if slices.Equal(proctree.Args(tracer), []string{helperName, strconv.Itoa(root), string(Lasting)}) {
			return &Pause{helper: helper}
		}
		_ = helper.Release()
	}
	return nil
}

// tracerOf returns the PID of a process's tracer, or 0.
func tracerOf(pid int) (tracer int) {
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid)) // it may have ended
	_, rest, _ := strings.Cut(string(status), "\nTracerPid:")
	_, _ = fmt.Sscan(rest, &tracer)
	return tracer
}

// Thaw lets the processes continue. Call it once.
func (p *Pause) Thaw() {
	_ = p.helper.Signal(syscall.SIGTERM) // it ends by itself after the root
	if p.leash != nil {
		p.leash.Close()
	}
	if _, err := p.helper.Wait(); err == nil {
		return
	}
	defer p.helper.Release() //nolint:errcheck // it is another process's child
	for end := time.Now().Add(thawTimeout); stateOf(p.helper.Pid) != ended && time.Now().Before(end); {
		time.Sleep(pollInterval)
	}
}
