// Package nschild runs this program again as root of a new user namespace. Such a child may use the
// files of images and containers whatever their mode is. It never outlives its parent.
package nschild

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"
)

const (
	// parentEnv names the variable with the parent's process ID.
	parentEnv = "OVND_PARENT"
	// maxError limits the length of a child's error message, in bytes.
	maxError = 4 << 10
)

// Users start processes as root of a user namespace with many IDs.
type Users interface {
	// Start starts cmd, whose SysProcAttr.Cloneflags have CLONE_NEWUSER.
	Start(cmd *exec.Cmd) error
}

// A Command describes a child. The program must recognize it by Args early in main, and call [Serve].
type Command struct {
	Args   []string   // from os.Args[0] on
	Users  Users      // nil: the namespace has one ID
	Mounts bool       // the child gets a mount namespace too
	Stdin  io.Reader  // may be nil
	Stdout io.Writer  // may be nil
	Files  []*os.File // descriptors from 3 on
}

// Start starts the child, which the end of ctx kills. wait returns the child's error, and may be
// called again.
func (c Command) Start(ctx context.Context) (wait func() error, err error) {
	var stderr bytes.Buffer
	cmd := c.command(ctx, &stderr)
	start := cmd.Start
	if c.Users != nil {
		start = func() error { return c.Users.Start(cmd) }
	}
	result := make(chan error, 1) // of the start, then of the end
	go func() {
		// Pdeathsig kills the child when this thread ends, which another goroutine could
		// otherwise cause.
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		err := start()
		result <- err
		if err == nil {
			result <- cmd.Wait()
		}
	}()
	if err := <-result; err != nil {
		return nil, explain(ctx, fmt.Errorf("%w (does this machine allow user namespaces? see ovnd doctor)", err), nil)
	}
	return sync.OnceValue(func() error {
		if err := <-result; err != nil {
			return explain(ctx, err, stderr.Bytes())
		}
		return nil
	}), nil
}

// command has no WaitDelay, which would cut the output off if its reader is slow.
func (c Command) command(ctx context.Context, stderr io.Writer) *exec.Cmd {
	cmd := exec.CommandContext(ctx, "/proc/self/exe")
	cmd.Args, cmd.ExtraFiles = c.Args, c.Files
	cmd.Stdin, cmd.Stdout, cmd.Stderr = c.Stdin, c.Stdout, stderr
	cmd.Env = []string{
		parentEnv + "=" + strconv.Itoa(os.Getpid()),
		"MOBY_DISABLE_PIGZ=1",
		"PATH=" + os.Getenv("PATH"), // xz is an external program
	}
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags:  syscall.CLONE_NEWUSER,
		UidMappings: []syscall.SysProcIDMap{{ContainerID: 0, HostID: os.Geteuid(), Size: 1}},
		GidMappings: []syscall.SysProcIDMap{{ContainerID: 0, HostID: os.Getegid(), Size: 1}},
		Pdeathsig:   syscall.SIGKILL,
	}
	if c.Mounts {
		cmd.SysProcAttr.Cloneflags |= syscall.CLONE_NEWNS
	}
	return cmd
}

// explain returns the best description of why a child has failed.
func explain(ctx context.Context, err error, stderr []byte) error {
	var failed childError
	switch {
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case json.Unmarshal(stderr, &failed) == nil && failed.Text != "":
		return &failed
	case len(stderr) > 0:
		return fmt.Errorf("%w: %.*s", err, maxError, bytes.TrimSpace(stderr))
	}
	return err
}

// A childError is an error of a child's work. It unwraps to the error of the system call, if
// there was one.
type childError struct {
	Text  string
	Errno syscall.Errno
}

func (e *childError) Error() string { return e.Text }

func (e *childError) Unwrap() error {
	if e.Errno == 0 {
		return nil
	}
	return e.Errno
}

// Serve does a child's work, passes its error to the parent, and exits.
func Serve(work func() error) {
	// The kernel forgets Pdeathsig when a process gains capabilities, as one with Users does.
	_ = unix.Prctl(unix.PR_SET_PDEATHSIG, uintptr(unix.SIGKILL), 0, 0, 0) // fails only for a wrong signal
	if os.Getenv(parentEnv) != strconv.Itoa(os.Getppid()) {
		os.Exit(1) // the parent has ended before that
	}
	err := work()
	if err == nil {
		os.Exit(0)
	}
	failed := childError{Text: fmt.Sprintf("%.*v", maxError, err)}
	_ = errors.As(err, &failed.Errno)
	_ = json.NewEncoder(os.Stderr).Encode(failed) // the exit code tells the failure too
	os.Exit(1)
}
