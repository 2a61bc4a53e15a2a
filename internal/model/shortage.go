package model

// A ShortageError reports that a task cannot start now, because its node lacks disk space, descriptors,
// memory or processes. The task's command has not run.
type ShortageError struct{ Err error }

func (e ShortageError) Error() string { return "no room for the task now: " + e.Err.Error() }

// Unwrap returns the cause.
func (e ShortageError) Unwrap() error { return e.Err }
