package shim

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/sandbox/container"
	"github.com/ovnd/ovnd/internal/sandbox/internal/protocol"
	"github.com/ovnd/ovnd/internal/sandbox/internal/sys"
)

// startCommand starts the command of cfg with this process's standard files. It returns
// the process ID, which is also the ID of the process group.
func startCommand(cfg *config, tty *sys.Terminal) (pid int, err error) {
	path, err := lookPath(cfg.Args[0], cfg.Env, cfg.Dir)
	if err != nil {
		return 0, err
	}
	attr := &syscall.ProcAttr{
		Dir:   cfg.Dir,
		Env:   cfg.Env,
		Files: []uintptr{0, 1, 2},
		Sys:   &syscall.SysProcAttr{Setpgid: true},
	}
	if cfg.Foreground && tty != nil {
		attr.Sys.Foreground, attr.Sys.Ctty = true, tty.FD
	}
	if !cfg.PIDNS {
		// With a PID namespace the kernel kills the command.
		attr.Sys.Pdeathsig = unix.SIGKILL
	}
	pid, err = syscall.ForkExec(path, cfg.Args, attr)
	if err != nil {
		return 0, execError(cfg.Args[0], err)
	}
	return pid, nil
}

// lookPath finds a program like execvp(3), with the PATH and the directory of the command
// instead of this process's own.
func lookPath(name string, env []string, dir string) (string, error) {
	if strings.Contains(name, "/") {
		return name, executable(name, inDir(dir, name))
	}
	path := container.DefaultPath
	for _, kv := range env {
		if v, ok := strings.CutPrefix(kv, "PATH="); ok {
			path = v
		}
	}
	var denied error // for a file that exists
	for _, d := range filepath.SplitList(path) {
		// An empty element means the current directory.
		candidate := inDir(dir, filepath.Join(d, name))
		if st, err := os.Stat(candidate); err != nil || st.IsDir() || container.CheckTarget(candidate) != nil {
			continue
		}
		denied = executable(name, candidate)
		if denied == nil {
			return candidate, nil
		}
	}
	if denied != nil {
		return "", denied
	}
	return "", &protocol.ExitError{Code: protocol.ExitNotFound, Err: fmt.Errorf("exec: %q: executable file not found in $PATH", name)}
}

func inDir(dir, path string) string {
	if filepath.IsAbs(path) {
		return path
	}
	return filepath.Join(dir, path)
}

// ownProgram leads to ovnd itself. Of the kernel's links to open files it is the only one that a
// command may name.
const ownProgram = "/proc/self/exe"

func executable(name, path string) error {
	if path != ownProgram {
		if err := container.CheckTarget(path); err != nil {
			return execError(name, err)
		}
	}
	st, err := os.Stat(path)
	switch {
	case err != nil:
		return execError(name, err)
	case st.IsDir():
		return execError(name, unix.EISDIR)
	}
	if err := unix.Access(path, unix.X_OK); err != nil {
		return execError(name, err)
	}
	return nil
}

// execError returns err with the exit code that shells and Docker use for it, unless it has
// one.
func execError(name string, err error) error {
	if _, ok := errors.AsType[*protocol.ExitError](err); ok {
		return err
	}
	if pe, ok := errors.AsType[*fs.PathError](err); ok {
		err = pe.Err
	}
	code := protocol.ExitNotExecutable
	if errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ENOTDIR) {
		code = protocol.ExitNotFound
	}
	return &protocol.ExitError{Code: code, Err: fmt.Errorf("exec: %q: %w", name, err)}
}
