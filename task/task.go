// Package task has types for the output and the end of tasks, which the control
// plane, the API and the node share.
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
