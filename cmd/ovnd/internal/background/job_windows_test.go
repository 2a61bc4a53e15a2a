package background

import (
	"os"
	"os/exec"
	"testing"
	"unsafe"

	"golang.org/x/sys/windows"
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// spawnsInJob starts a process as a daemon, and reports whether it is in job.
func spawnsInJob(t *testing.T, job windows.Handle) bool {
	t.Helper()
	input, keepOpen, err := os.Pipe()
	check(t, err)
	defer input.Close()
	defer keepOpen.Close()
	log, err := os.OpenFile(os.DevNull, os.O_WRONLY, 0)
	check(t, err)
	defer log.Close()
	child := exec.Command("cmd") // it runs until its input ends
	child.Env, child.Stdin = os.Environ(), input
	pipe, err := Spawn(child, log)
	check(t, err)
	defer pipe.Close()
	var inJob uint32
	check(t, child.Process.WithHandle(func(process uintptr) {
		_, _, _ = windows.NewLazySystemDLL("kernel32.dll").NewProc("IsProcessInJob").Call(process, uintptr(job), uintptr(unsafe.Pointer(&inJob)))
	}))
	_ = child.Process.Kill()
	_ = child.Wait()
	return inJob != 0
}

func TestDaemonLeavesJob(t *testing.T) {
	job, err := windows.CreateJobObject(nil, nil)
	check(t, err)
	check(t, windows.AssignProcessToJobObject(job, windows.CurrentProcess()))
	if !spawnsInJob(t, job) {
		t.Error("the daemon has left a job that forbids it")
	}
	var info windows.JOBOBJECT_EXTENDED_LIMIT_INFORMATION
	info.BasicLimitInformation.LimitFlags = windows.JOB_OBJECT_LIMIT_BREAKAWAY_OK
	_, err = windows.SetInformationJobObject(job, windows.JobObjectExtendedLimitInformation, uintptr(unsafe.Pointer(&info)), uint32(unsafe.Sizeof(info)))
	check(t, err)
	if spawnsInJob(t, job) {
		t.Error("the daemon stays in a job that it may leave")
	}
}
