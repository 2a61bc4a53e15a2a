package background

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"

	"github.com/ovnd/ovnd/internal/disk/statedir"
)

// maxLog is the size in bytes at which the log of a node in the background is rotated:
// it replaces LogFile.1, and a new log begins.
const maxLog = 8 << 20

func openLog(paths statedir.Paths) (*os.File, error) {
	if err := paths.Prepare(); err != nil {
		return nil, err
	}
	if info, err := os.Stat(paths.LogFile); err == nil && info.Size() > maxLog {
		if err := os.Rename(paths.LogFile, paths.LogFile+".1"); err != nil && !errors.Is(err, fs.ErrNotExist) { //nolint:forbidigo // a log
			return nil, fmt.Errorf("log: %w", err)
		}
	}
	f, err := os.OpenFile(paths.LogFile, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600) //nolint:forbidigo // a log
	if err != nil {
		return nil, fmt.Errorf("log: %w", err)
	}
	return f, nil
}

// AppendLog adds the log of one daemon to that of another. It does nothing while that one runs, and owns its log.
func AppendLog(to, from statedir.Paths) error {
	text, err := os.ReadFile(from.LogFile)
	if _, running := to.Running(); running || err != nil {
		return err
	}
	log, err := openLog(to)
	if err != nil {
		return err
	}
	_, err = log.Write(text)
	return errors.Join(err, log.Close())
}

// A logFile writes to standard error, which is the log file, and rotates it. It is not
// safe for concurrent use.
type logFile struct {
	paths statedir.Paths
	size  int64
}

// StandardError returns standard error, with rotation if it is the log file.
func StandardError(paths statedir.Paths) io.Writer {
	now, err := os.Stderr.Stat()
	file, fileErr := os.Stat(paths.LogFile)
	if err != nil || fileErr != nil || !os.SameFile(now, file) {
		return os.Stderr
	}
	return &logFile{paths: paths, size: now.Size()}
}

func (l *logFile) Write(p []byte) (int, error) {
	if l.size > maxLog {
		l.size = 0 // after a failure, try again maxLog bytes later
		if err := renewLog(l.paths); err != nil {
			fmt.Fprintln(os.Stderr, "cannot rotate the log:", err)
		}
	}
	n, err := os.Stderr.Write(p)
	l.size += int64(n)
	return n, err
}
