//go:build windows

package connect

import (
	"fmt"
	"os"
	"os/exec"
	"unsafe"

	"golang.org/x/sys/windows"
)

// A processTree is a job object with this process, and so with the command and its descendants. Windows
// ends them all with this process, also if that is killed.
type processTree struct {
	job    windows.Handle // stays open until this process ends
	doomed bool
}

func newProcessTree(*exec.Cmd) (t *processTree, err error) {
	t = new(processTree)
	if t.job, err = windows.CreateJobObject(nil, nil); err == nil {
		err = t.setLimits(windows.JOB_OBJECT_LIMIT_KILL_ON_JOB_CLOSE)
	}
	if err == nil {
		err = windows.AssignProcessToJobObject(t.job, windows.CurrentProcess())
	}
	if err != nil {
		return nil, fmt.Errorf("create a job object for the command: %w", err)
	}
	return t, nil
}

func (t *processTree) setLimits(flags uint32) error {
	var info windows.JOBOBJECT_EXTENDED_LIMIT_INFORMATION
	info.BasicLimitInformation.LimitFlags = flags | windows.JOB_OBJECT_LIMIT_BREAKAWAY_OK // a daemon may ask to leave
	_, err := windows.SetInformationJobObject(t.job, windows.JobObjectExtendedLimitInformation, uintptr(unsafe.Pointer(&info)), uint32(unsafe.Sizeof(info)))
	return err
}

// started does nothing: the command is in the job.
func (t *processTree) started(*os.Process) {}

// signal records that the command was told to end. The console has sent it the same event.
func (t *processTree) signal(*os.Process, os.Signal) { t.doomed = true }

// finish lets the descendants of a command that has ended by itself run on, such as a browser.
func (t *processTree) finish() {
	if !t.doomed {
		_ = t.setLimits(0) // it has worked before
	}
}
