// Package task has the released names of the types for the output and the end of tasks.
// They are aliases of the types in internal/model.
package task

import "github.com/ovnd/ovnd/internal/model"

// The output and the end of a task.
//
//nolint:revive // package model describes them
type (
	LogOptions = model.LogOptions
	LogLine    = model.LogLine
	Exit       = model.Exit
	ExitError  = model.ExitError
)
