package entry

import (
	"errors"
	"fmt"
	"os"
	"os/signal"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

// forwarded are the signals that the first process of a container passes on to the
// command. The container engine and its users send them.
var forwarded = []os.Signal{
	unix.SIGHUP, unix.SIGINT, unix.SIGQUIT, unix.SIGTERM, unix.SIGUSR1, unix.SIGUSR2, unix.SIGWINCH, unix.SIGCONT,
}

// RunAsInit is the first process of a PID namespace, most often of a container. The
// kernel gives it all orphans as children, and it has to reap them. It must not reap
// children that other parts of the process wait for, so the command line runs in a
// second process. RunAsInit forwards signals to it and returns its exit status.
func RunAsInit() int {
	signals := make(chan os.Signal, 16)
	signal.Notify(signals, forwarded...)
	pid, err := startSecond()
	if err != nil {
		fmt.Fprintln(os.Stderr, "ovnd:", err)
		return cli.ExitOwnFailure
	}
	go func() {
		for s := range signals {
			_ = unix.Kill(pid, s.(syscall.Signal)) // the command may have ended
		}
	}()
	for {
		var status unix.WaitStatus
		ended, err := unix.Wait4(-1, &status, 0, nil)
		switch {
		case errors.Is(err, unix.EINTR):
		case err != nil:
			fmt.Fprintln(os.Stderr, "ovnd: wait for the command:", err)
			return cli.ExitOwnFailure
		case ended == pid && status.Signaled():
			return 128 + int(status.Signal()) // as a shell reports it
		case ended == pid:
			return status.ExitStatus()
		}
	}
}

// startSecond starts this command line again, as the foreground process of the
// terminal, if there is one: only the command gets the terminal's signals.
func startSecond() (pid int, err error) {
	attr := &syscall.ProcAttr{Env: os.Environ(), Files: []uintptr{0, 1, 2}, Sys: &syscall.SysProcAttr{Setpgid: true}}
	if _, err := unix.IoctlGetInt(0, unix.TIOCGPGRP); err == nil {
		attr.Sys.Foreground = true // of the terminal that descriptor 0, Ctty, is
	}
	pid, err = syscall.ForkExec("/proc/self/exe", os.Args, attr)
	if err != nil {
		return 0, fmt.Errorf("start the command as a second process: %w", err)
	}
	return pid, nil
}
