package background

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"syscall"

	"golang.org/x/sys/windows"

	"github.com/ovnd/ovnd/internal/disk/statedir"
)

// closeInheritedFiles does nothing: a child inherits only the handles that it is given.
func closeInheritedFiles() error { return nil }

// startDetached starts a process without a console and, if it may, outside of this process's job object. It
// passes it the pipe for its Report.
func startDetached(child *exec.Cmd, report *os.File) error {
	handle := windows.Handle(report.Fd())
	if err := windows.SetHandleInformation(handle, windows.HANDLE_FLAG_INHERIT, windows.HANDLE_FLAG_INHERIT); err != nil {
		return err
	}
	child.Env = append(child.Env, fmt.Sprintf("%s=%d", ReadyEnv, handle))
	attributes := func(flags uint32) *syscall.SysProcAttr {
		return &syscall.SysProcAttr{
			CreationFlags:              windows.DETACHED_PROCESS | windows.CREATE_NEW_PROCESS_GROUP | flags,
			AdditionalInheritedHandles: []syscall.Handle{syscall.Handle(handle)},
		}
	}
	unstarted := *child // a Cmd starts only once
	child.SysProcAttr = attributes(windows.CREATE_BREAKAWAY_FROM_JOB)
	if err := child.Start(); !errors.Is(err, windows.ERROR_ACCESS_DENIED) {
		return err
	}
	*child = unstarted // the job forbids it: see LifetimeWarning
	child.SysProcAttr = attributes(0)
	return child.Start()
}

// terminate ends a process. Windows has no signal for one without a console.
func terminate(p *os.Process) error { return p.Kill() }

// renewLog copies the log and empties it, because Windows does not rename an open file.
func renewLog(paths statedir.Paths) error {
	text, err := os.ReadFile(paths.LogFile)
	if err == nil {
		err = os.WriteFile(paths.LogFile+".1", text, 0o600)
	}
	if err != nil {
		return err
	}
	return os.Truncate(paths.LogFile, 0)
}
