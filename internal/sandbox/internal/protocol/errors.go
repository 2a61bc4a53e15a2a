package protocol

import (
	"errors"
	"syscall"
	"time"
)

// Exit codes of Run besides the command's own, as for `docker run`. For a command that
// was killed by signal n the code is 128 + n.
const (
	ExitFailure       = 125 // ovnd itself failed
	ExitNotExecutable = 126
	ExitNotFound      = 127
	ExitSignal        = 128
)

// ErrGone is wrapped by a Handler's error if the node will never accept the sandbox
// again. Its shim then ends the command.
var ErrGone = errors.New("the node no longer knows this sandbox")

// An ExitError is an error with an exit code.
type ExitError struct {
	Code int
	Err  error
}

func (e *ExitError) Error() string { return e.Err.Error() }
func (e *ExitError) Unwrap() error { return e.Err }

// ExitCode returns the exit code: 126 or 127 for programs that cannot be executed.
func (e *ExitError) ExitCode() int { return e.Code }

// ExitCode returns the exit code for err.
func ExitCode(err error) int {
	if e, ok := errors.AsType[*ExitError](err); ok {
		return e.Code
	}
	return ExitFailure
}

// ErrnoOf returns the errno that err wraps, or 0.
func ErrnoOf(err error) syscall.Errno {
	errno, _ := errors.AsType[syscall.Errno](err)
	return errno
}

// A ShimError is an error that a shim has sent.
type ShimError struct {
	Text  string
	Errno syscall.Errno // 0: none
}

func (e ShimError) Error() string { return e.Text }

// Is reports whether target is the error's errno, or [ErrEnded] for its text.
func (e ShimError) Is(target error) bool {
	if target == ErrEnded {
		return e.Text == ErrEnded.Error()
	}
	return e.Errno != 0 && target == error(e.Errno)
}

// MaxReason limits the text that says why a command did not start, in bytes. An error
// may contain the longest argument, and must fit into a message.
const MaxReason = 1 << 10

// NotStarted returns the exit status of a command that could not be started.
func NotStarted(err error) ExitStatus {
	reason := err.Error()
	if len(reason) > MaxReason {
		reason = reason[:MaxReason] + "…"
	}
	return ExitStatus{Code: ExitCode(err), Error: reason, FinishedAt: time.Now()}
}

// ErrNoProc means that the shim cannot mount /proc. The caller may try again without a PID
// namespace.
var ErrNoProc = errors.New("/proc cannot be mounted")

// ErrEnded is returned by Exec if no process runs in the sandbox any more.
var ErrEnded = errors.New("the sandbox's command has ended")
