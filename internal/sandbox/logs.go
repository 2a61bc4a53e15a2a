package sandbox

import (
	"context"

	"github.com/ovnd/ovnd/internal/sandbox/internal/logs"
)

// LogOptions select lines of a log.
type LogOptions = logs.Options

// A LogLine is a line of a task's output with its newline, or a part of a very long one.
type LogLine = logs.Line

// ReadLogs calls each for every line of a task's output, oldest first. It returns at
// the end of the log or, with Follow, when End or ctx ends. If each returns an error,
// ReadLogs returns it. A log that does not exist yet is empty.
func ReadLogs(ctx context.Context, cfg LogConfig, o LogOptions, each func(LogLine) error) error {
	return logs.Read(ctx, cfg, o, each)
}

// A LogConfig configures the files for a task's output.
type LogConfig = logs.Config

// RemoveLogs removes the log of a task.
func RemoveLogs(c LogConfig) error {
	return logs.Remove(c)
}

// Stderr is the Stream of a [LogLine] from standard error.
const Stderr = logs.Stderr
