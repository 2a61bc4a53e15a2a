package shim

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// errChecked ends the shim of sandbox.Check when its sandbox works.
var errChecked = errors.New("sandboxes work")

// checkRootDir is covered by the files of a check's container, so that the check writes to no disk. Each machine has this
// directory, and unlike /tmp it never contains this program.
const checkRootDir = "/dev/pts"

// prepareCheck tries to mount /proc, which an outer container may forbid, and makes room for the container's files.
func prepareCheck(cfg *config) error {
	if err := mountProc(cfg); err != nil {
		return err
	}
	cfg.Container().Root.Dir = checkRootDir
	return mount("tmpfs", checkRootDir, "tmpfs", unix.MS_NOSUID|unix.MS_NODEV, "")
}

// finishCheck runs the container's command, if there is one. It returns errChecked after a success.
func finishCheck(cfg *config) error {
	if cfg.Container() == nil {
		return errChecked
	}
	r, w, err := os.Pipe()
	if err != nil {
		return err
	}
	defer r.Close()
	pid, err := cfg.forkExec("", cfg.Args[0], cfg.Args, &syscall.ProcAttr{Files: []uintptr{0, w.Fd(), w.Fd()}, Sys: &syscall.SysProcAttr{}})
	if err := errors.Join(err, w.Close()); err != nil {
		return err
	}
	output, _ := io.ReadAll(r) // the status decides
	var status unix.WaitStatus
	if _, err := unix.Wait4(pid, &status, 0, nil); err != nil {
		return os.NewSyscallError("wait4", err)
	}
	if status != 0 {
		return fmt.Errorf("a container's program ended with status %d: %s", exitStatus(status).Code, bytes.TrimSpace(output))
	}
	return errChecked
}
