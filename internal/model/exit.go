package model

import (
	"errors"
	"fmt"
	"time"
)

// LogOptions select lines of a task's log.
type LogOptions struct {
	Stdout, Stderr bool
	Follow         bool      // at the end of the log, wait for more lines until the task has ended
	Since, Until   time.Time // zero: no limit
	Tail           int       // number of lines from the end; negative: all
}

// A LogLine is a line of a task's output, or part of a very long line.
type LogLine struct {
	Time   time.Time
	Stderr bool   // false: standard output
	Data   []byte // with its newline; valid until the callback returns
}

// An Exit describes how a task ended.
type Exit struct {
	// Code has the same values as in Docker: the exit status; 128 plus the signal's
	// number for a killed process; 126 or 127 if the process could not be started.
	Code       int
	Error      string // why the process could not be started; otherwise empty
	FinishedAt time.Time
	OOMKilled  bool // the kernel ended a process at the task's limit of memory
}

// Err returns nil if the task succeeded, otherwise the error that Docker reports.
func (e Exit) Err() error {
	switch {
	case e.Code == 0 && e.Error == "":
		return nil
	case e.Error != "":
		return &ExitError{Code: e.Code, Cause: errors.New(e.Error)}
	}
	return &ExitError{Code: e.Code}
}

// An ExitError is the failure of a task. Its message is Docker's.
type ExitError struct {
	Code  int
	Cause error // may be nil
}

// Error implements error.
func (e *ExitError) Error() string {
	switch {
	case e.Cause == nil:
		return fmt.Sprintf("task: non-zero exit (%d)", e.Code)
	case e.Code == 0:
		return fmt.Sprintf("task: %v", e.Cause)
	}
	return fmt.Sprintf("task: non-zero exit (%d): %v", e.Code, e.Cause)
}

// ExitCode returns the exit code. SwarmKit calls this method.
func (e *ExitError) ExitCode() int { return e.Code }

// Unwrap returns the cause.
func (e *ExitError) Unwrap() error { return e.Cause }
