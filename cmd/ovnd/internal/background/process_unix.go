//go:build unix

package background

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/disk/statedir"
)

// closeInheritedFiles keeps child processes from inheriting files that the shell
// left open: a node outlives its shell, and its tasks are other people's programs.
func closeInheritedFiles() error {
	openFiles := "/dev/fd"
	if runtime.GOOS == "linux" {
		openFiles = "/proc/self/fd" // a container may lack the link
	}
	dir, err := os.Open(openFiles)
	if err != nil {
		return fmt.Errorf("list open files: %w", err)
	}
	defer dir.Close()
	// Not os.ReadDir: on macOS it stats each entry, which fails for Go's kqueue (golang/go#80143).
	names, err := dir.Readdirnames(-1)
	if err != nil {
		return fmt.Errorf("list open files: %w", err)
	}
	for _, name := range names {
		if fd, err := strconv.Atoi(name); err == nil && fd > 2 {
			unix.CloseOnExec(fd)
		}
	}
	return nil
}

// startDetached starts a process in a session of its own, and passes it the pipe for its Report.
func startDetached(child *exec.Cmd, report *os.File) error {
	child.Env = append(child.Env, ReadyEnv+"=3")
	child.ExtraFiles = []*os.File{report}
	child.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	return child.Start()
}

// jobLimits is 0: only Windows has job objects.
func jobLimits() uint32 { return 0 }

// terminate asks a process to stop.
func terminate(p *os.Process) error { return p.Signal(unix.SIGTERM) }

// renewLog starts a new log file as standard output and error, so that the trace of a panic
// is in it, too.
func renewLog(paths statedir.Paths) error {
	f, err := openLog(paths)
	if err != nil {
		return err
	}
	defer f.Close()
	return errors.Join(unix.Dup2(int(f.Fd()), 1), unix.Dup2(int(f.Fd()), 2))
}
