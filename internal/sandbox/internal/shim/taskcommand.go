package shim

import (
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/sandbox/container"
	"github.com/ovnd/ovnd/internal/sandbox/internal/logs"
	"github.com/ovnd/ovnd/internal/sandbox/internal/protocol"
	"github.com/ovnd/ovnd/internal/sandbox/internal/sys"
)

// takeConsole takes over the standard files with which this process was started.
func takeConsole(once bool) *logs.Console {
	var files [protocol.StdFiles]*os.File
	for fd := range files {
		files[fd] = os.NewFile(uintptr(protocol.DupCloexec(fd)), "console")
	}
	releaseStdio()
	if null, err := unix.Open(os.DevNull, unix.O_RDWR|unix.O_CLOEXEC, 0); err == nil {
		_ = unix.Dup3(null, unix.Stderr, 0)
		_ = unix.Close(null)
	}
	return logs.NewConsole(files[0], files[1], files[2], once)
}

// taskLimits returns the limits for the task's processes. They cannot exceed this process's
// hard limits, because a sandbox has no capability to raise these. The shim does not
// get the limits, because it may need more threads, descriptors and memory.
func taskLimits(t *protocol.Task) (list []container.Limit, err error) {
	if t == nil {
		return nil, nil
	}
	if t.Container != nil {
		if list, err = defaultLimits(); err != nil {
			return nil, err
		}
	}
	for _, u := range t.Ulimits {
		r, err := protocol.Rlimit(u)
		if err != nil {
			return nil, err
		}
		var own unix.Rlimit
		if err := unix.Getrlimit(r.Type, &own); err != nil {
			return nil, fmt.Errorf("--ulimit %s: %w", u.Name, err)
		}
		list = append(list, container.Limit{Resource: r.Type, Soft: min(r.Soft, own.Max), Hard: min(r.Hard, own.Max)})
	}
	return list, nil
}

// startTaskCommand starts the command of a task in its own session. Its output goes to
// the log.
func startTaskCommand(cfg *config, log *logs.Writer) (pid, pidfd int, err error) {
	if err := checkDir(cfg.Dir); err != nil {
		return 0, -1, err
	}
	path, err := cfg.taskPath()
	if err != nil {
		return 0, -1, err
	}
	files, keep, err := taskFiles(cfg.Task, log)
	if err != nil {
		return 0, -1, err
	}
	defer func() {
		for _, f := range files {
			_ = f.Close()
		}
	}()
	pidfd = -1
	attr := &syscall.ProcAttr{
		Dir: cfg.Dir, Env: cfg.Env, Files: []uintptr{files[0].Fd(), files[1].Fd(), files[2].Fd()},
		Sys: &syscall.SysProcAttr{Setsid: true, PidFD: &pidfd, Setctty: cfg.Task.TTY},
	}
	if !cfg.PIDNS {
		attr.Sys.Pdeathsig = unix.SIGKILL
	}
	pid, err = cfg.forkExec("", path, cfg.Args, attr)
	if err != nil {
		return 0, -1, execError(cfg.Args[0], err)
	}
	log.Keep(keep)
	return pid, pidfd, nil
}

// checkDir distinguishes a missing working directory from a missing program.
func checkDir(dir string) error {
	f, err := container.OpenFolder(dir)
	if err != nil {
		return workdirError(err)
	}
	return f.Close()
}

func workdirError(err error) error {
	return &protocol.ExitError{Code: protocol.ExitNotExecutable, Err: fmt.Errorf("--workdir must name a directory that the sandbox has: %w", err)}
}

// taskPath returns the file to execute.
func (c *config) taskPath() (string, error) {
	if c.Task.Path != "" {
		return c.Task.Path, nil
	}
	path, err := lookPath(c.Args[0], c.Env, c.Dir)
	if err == nil && !strings.HasPrefix(path, "/") {
		path = inDir(c.Dir, path)
	}
	return path, err
}

// taskFiles returns the command's standard files, and the ends that the shim keeps
// open.
func taskFiles(t *protocol.Task, log *logs.Writer) (files [3]*os.File, keep []io.Closer, err error) {
	if t.TTY {
		files, err = terminalFiles(t, log)
		return files, nil, err
	}
	if files[0], err = os.Open(os.DevNull); err != nil {
		return files, nil, err
	}
	if t.OpenStdin {
		_ = files[0].Close()
		r, w, err := os.Pipe()
		if err != nil {
			return files, nil, err
		}
		files[0], keep = r, []io.Closer{w}
		log.Console.Begin(w, nil)
	} else {
		log.Console.Begin(nil, nil)
	}
	for i, s := range []logs.Stream{logs.Stdout, logs.Stderr} {
		r, w, err := os.Pipe()
		if err != nil {
			return files, nil, err
		}
		files[i+1] = w
		log.Capture(r, s)
	}
	return files, keep, nil
}

// terminalFiles opens a terminal for the command.
func terminalFiles(t *protocol.Task, log *logs.Writer) (files [3]*os.File, err error) {
	master, slave, err := sys.OpenPTY()
	if err != nil {
		return files, err
	}
	if t.Rows > 0 && t.Columns > 0 {
		// A client may send the size only when the command has read it.
		if err := unix.IoctlSetWinsize(int(slave.Fd()), unix.TIOCSWINSZ, &unix.Winsize{Row: t.Rows, Col: t.Columns}); err != nil {
			return files, errors.Join(os.NewSyscallError("set the terminal's size", err), master.Close(), slave.Close())
		}
	}
	log.Console.Begin(master, master)
	log.Console.End(logs.Stderr)
	log.Capture(master, logs.Stdout)
	files[0] = slave
	for i := 1; i < 3; i++ {
		fd, err := unix.FcntlInt(slave.Fd(), unix.F_DUPFD_CLOEXEC, 3)
		if err != nil {
			return files, err
		}
		files[i] = os.NewFile(uintptr(fd), slave.Name())
	}
	return files, nil
}
